//! Any bytes as a script's text, and as the input of each library's decoder: no panic, and always a reply.
#![no_main]

use std::cell::RefCell;

use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_script::{Digest, Host, Interpreter, Script, declares_all_keys};
use fulmar_shard::ValueSink;
use libfuzzer_sys::fuzz_target;

const DECODERS: [&[u8]; 4] = [
    b"return cjson.encode(cjson.decode(ARGV[1]))",
    b"return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))",
    b"return {struct.unpack(ARGV[1]:sub(1, 8), ARGV[1]:sub(9))}",
    b"return {ARGV[1]:sub(17):gsub(ARGV[1]:sub(1, 12), ARGV[1]:sub(13, 16))}",
];
/// A script is ended after this many time slices, of some microseconds each.
const SLICES_MAX: usize = 200;

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new(1 << 20, 1).unwrap());
}

/// Replies with the last argument, and allows scripts no time.
struct Echo;

impl Host for Echo {
    fn call(&mut self, args: &[&[u8]], _: bool, reply: &mut dyn ValueSink) -> bool {
        reply.bulk(args[args.len() - 1]);
        true
    }

    fn may_call(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }

    fn log(&mut self, _: i64, _: &str) {}

    fn is_time_up(&mut self) -> bool {
        true
    }
}

fn run(interpreter: &mut Interpreter, text: &[u8], input: &[u8]) {
    let script = Script {
        is_function: false,
        digest: Digest::of(text),
        keys: &[b"key"],
        args: &[input],
        may_write: true,
    };
    if !interpreter.knows(script.digest)
        && interpreter
            .compile(text, script.digest, &mut || true)
            .is_err()
    {
        return;
    }
    let mut out = Vec::new();
    let mut reply = Encoder::new(&mut out, RespVersion::Resp3);
    let has_ended = interpreter.run(&script, &mut Echo, &mut reply).is_some()
        || (0..SLICES_MAX).any(|_| interpreter.resume(&mut Echo, &mut reply).is_some());
    if !has_ended {
        interpreter.abort("ERR late");
        while interpreter.resume(&mut Echo, &mut reply).is_none() {}
    }
    assert!(out.ends_with(b"\r\n"));
}

fuzz_target!(|data: &[u8]| {
    let _ = declares_all_keys(data);
    for text in DECODERS.into_iter().chain([data]) {
        INTERPRETER.with_borrow_mut(|interpreter| run(interpreter, text, data));
    }
});
