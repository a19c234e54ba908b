//! The Lua interpreter of a core, which compiles each script once, and runs one script at a time.

use std::ffi::c_int;
use std::io;
use std::rc::Rc;

use fulmar_protocol::CommandError;
use fulmar_shard::{Outcome, ValueSink};

use crate::digest::{Digest, DigestMap};
use crate::execution::{FUNCTIONS, execute, prepare, set_up, tidy};
use crate::failure::{LIBRARY_NAME, SCRIPT_NAME};
use crate::fiber::Fiber;
use crate::host::{Host, Script};
use crate::libraries;
use crate::library::{CALLBACKS, Function, Loading, read_library};
use crate::lua::{Lua, REGISTRY, Raised};
use crate::shebang::read_shebang;
use crate::state::State;

/// The most bytes in the texts of compiled scripts. Beyond this all of them are dropped.
const TEXTS_BYTES_MAX: usize = 2 << 20;
/// A shorter text counts as this long, since its function is not much smaller.
const TEXT_BYTES_MIN: usize = 256;

/// More than all compiled scripts take.
const KEPT_BYTES_MAX: usize = 16 << 20;

struct Compiled {
    /// Its index in the table of compiled functions.
    number: c_int,
    /// Whether it may write according to its first line, if that is a shebang.
    writes: Option<bool>,
    /// Its name, if it is a function.
    function: Option<Rc<str>>,
}

/// The Lua interpreter of a core.
pub struct Interpreter {
    compiled: DigestMap<Compiled>,
    /// The length of their texts.
    texts_bytes: usize,
    fiber: Fiber,
    lua: Rc<Lua>,
}

impl Interpreter {
    /// Creates an interpreter whose scripts may use `script_bytes_max` each. `seed` is for `math.random`.
    ///
    /// # Errors
    /// If there is no memory for its machine stack.
    pub fn new(script_bytes_max: usize, seed: u32) -> io::Result<Self> {
        let lua = Rc::new(Lua::new(State::new(script_bytes_max)));
        libraries::math::seed(lua.state(), seed);
        set_up(&mut lua.stack());
        let shared = Rc::clone(&lua);
        let call = move || {
            let digest = shared.state().running.get().expect("a script has begun");
            execute(&mut shared.stack(), digest)
        };
        Ok(Self {
            compiled: DigestMap::default(),
            texts_bytes: 0,
            fiber: Fiber::new(Rc::clone(&lua.state().suspender), call)?,
            lua,
        })
    }

    /// Whether a script is compiled.
    #[must_use]
    pub fn knows(&self, digest: Digest) -> bool {
        self.compiled.contains_key(&digest)
    }

    fn is_running(&self) -> bool {
        self.lua.state().running.get().is_some()
    }

    /// Runs a script, and replies with its result. `None`: it is suspended, and there is no reply yet.
    ///
    /// # Panics
    /// If another script is suspended.
    pub fn run(
        &mut self,
        script: &Script<'_>,
        host: &mut dyn Host,
        reply: &mut dyn ValueSink,
    ) -> Option<Outcome> {
        assert!(!self.is_running(), "one script at a time");
        let refuse = |text, reply| Some(finish(Err(CommandError::script(text)), reply));
        let Some(compiled) = (self.compiled.get(&script.digest))
            .filter(|one| one.function.is_some() == script.is_function)
        else {
            return refuse("NOSCRIPT No matching script. Please use EVAL.", reply);
        };
        if !script.may_write && compiled.writes == Some(true) {
            let text = "ERR Can not execute a script with write flag using *_ro command.";
            return refuse(text, reply);
        }
        let may_write = script.may_write && compiled.writes != Some(false);
        prepare(&mut self.lua.stack(), script, compiled.number);
        self.lua.state().begin(script.digest, may_write);
        if script.is_function {
            self.lua.state().function.replace(compiled.function.clone());
        }
        self.resume(host, reply)
    }

    /// Continues the suspended script. The result is that of [`run`](Self::run).
    ///
    /// # Panics
    /// If there is none.
    pub fn resume(&mut self, host: &mut dyn Host, reply: &mut dyn ValueSink) -> Option<Outcome> {
        let state = self.lua.state();
        let mut result = state.host.lend(host, || self.fiber.resume())?;
        state.running.set(None);
        state.ending.set(None);
        let mut recording = state.recording.borrow_mut();
        if result.is_ok() && !recording.fits(reply) && host.can_undo() {
            state.has_lacked_memory.set(true);
            result = Err(CommandError::OutOfMemory);
        }
        let is_error = recording.is_error();
        let result = result.map(|()| recording.replay(reply));
        recording.reset(0);
        host.end((is_error || result.is_err()) && state.has_lacked_memory.get());
        let outcome = finish(result, reply);
        Some(if is_error { Outcome::Failed } else { outcome })
    }

    /// Makes the suspended script fail with this error when it is resumed. The script can't catch it.
    pub fn abort(&mut self, error: &'static str) {
        if self.is_running() {
            self.lua.state().abort(error);
        }
    }

    /// Compiles a script, and keeps it. That can't be suspended, so `continues` is asked for each few lines.
    ///
    /// # Errors
    /// If it is not a valid script, needs more memory than a script may have, or `continues` returned false.
    ///
    /// # Panics
    /// If a script is suspended.
    pub fn compile(
        &mut self,
        text: &[u8],
        digest: Digest,
        continues: &mut dyn FnMut() -> bool,
    ) -> Result<(), CommandError> {
        let (program, writes) = read_shebang(text)?;
        self.push_compiled(program, (SCRIPT_NAME, "script (new function)"), continues)?;
        self.keep(digest, writes, None);
        tidy(&mut self.lua.stack());
        Ok(())
    }

    /// Runs the text of a library, and keeps the functions that it registers. `continues` is asked all the while.
    ///
    /// # Errors
    /// Those of [`compile`](Self::compile), and if it fails or registers none.
    ///
    /// # Panics
    /// If a script is suspended.
    pub fn load_library(
        &mut self,
        text: &[u8],
        continues: &mut dyn FnMut() -> bool,
    ) -> Result<Vec<Function>, CommandError> {
        self.push_compiled(read_library(text)?.1, (LIBRARY_NAME, "function"), continues)?;
        let lua = Rc::clone(&self.lua);
        let (mut stack, state, digest) = (lua.stack(), lua.state(), Digest::of(text));
        stack.push_table();
        stack.set_field(REGISTRY, CALLBACKS);
        state.loading.replace(Some(Loading {
            digest,
            functions: Vec::new(),
        }));
        state.function.replace(Some("".into()));
        state.begin(digest, false);
        state.recording.borrow_mut().reset(0);
        let mut loader = Loader(continues);
        let result = loop {
            match state.host.lend(&mut loader, || self.fiber.resume()) {
                Some(result) => break result,
                None => state.abort("ERR FUNCTION LOAD timeout"),
            }
        };
        state.running.set(None);
        state.ending.set(None);
        state.recording.borrow_mut().reset(0);
        let functions = state
            .loading
            .take()
            .map_or_else(Vec::new, |loading| loading.functions);
        stack.push_field(REGISTRY, CALLBACKS);
        let callbacks = stack.top();
        for (number, function) in (1..).zip(&functions).filter(|_| result.is_ok()) {
            stack.push_element(callbacks, number);
            self.keep(
                function.digest,
                Some(function.may_write()),
                Some(function.name[..].into()),
            );
        }
        stack.pop();
        stack.push_nil();
        stack.set_field(REGISTRY, CALLBACKS);
        match result {
            Err(error) => Err(CommandError::script(format!(
                "ERR Error registering functions: {error}"
            ))),
            Ok(()) if functions.is_empty() => Err(CommandError::Other("No functions registered")),
            Ok(()) => Ok(functions),
        }
    }

    /// Whether functions have kept so much in their libraries' variables that it should be replaced.
    #[must_use]
    pub fn is_overgrown(&self) -> bool {
        self.lua.state().heap.kept_bytes() > KEPT_BYTES_MAX
    }

    /// Pushes the function of a program, and makes room for it. `names` are for Lua's messages and for ours.
    fn push_compiled(
        &mut self,
        program: &[u8],
        names: (&str, &str),
        continues: &mut dyn FnMut() -> bool,
    ) -> Result<(), CommandError> {
        assert!(!self.is_running(), "Lua is in use");
        let mut stack = self.lua.stack();
        stack.state.heap.begin();
        let loaded = stack.load(program, names.0.as_bytes(), continues);
        stack.state.ending.set(None);
        if let Err(raised) = loaded {
            let why = match raised {
                Raised::Top => stack.as_text(-1).unwrap_or_default(),
                _ => b"it takes too much memory or time",
            };
            let text = [b"ERR Error compiling ", names.1.as_bytes(), b": ", why].concat();
            stack.pop();
            tidy(&mut stack);
            return Err(CommandError::script(text));
        }
        let text_bytes = program.len().max(TEXT_BYTES_MIN);
        self.texts_bytes += text_bytes;
        if self.texts_bytes > TEXTS_BYTES_MAX {
            self.compiled.clear();
            stack.push_table();
            stack.replace(FUNCTIONS);
            self.texts_bytes = text_bytes;
        }
        Ok(())
    }

    /// Keeps the function on top of the stack.
    fn keep(&mut self, digest: Digest, writes: Option<bool>, function: Option<Rc<str>>) {
        let next = c_int::try_from(self.compiled.len() + 1).expect("fewer than their bytes");
        let number = self
            .compiled
            .get(&digest)
            .map_or(next, |known| known.number);
        self.lua.stack().set_element(FUNCTIONS, number);
        self.texts_bytes += function
            .as_ref()
            .map_or(0, |name| name.len() + size_of::<Compiled>());
        self.compiled.insert(
            digest,
            Compiled {
                number,
                writes,
                function,
            },
        );
    }
}

/// The host of a library's text, which can call no command. It knows whether that may continue.
struct Loader<'a>(&'a mut dyn FnMut() -> bool);

impl Host for Loader<'_> {
    fn call(&mut self, _: &[&[u8]], _: bool, reply: &mut dyn ValueSink) -> bool {
        reply.error(&CommandError::Other(
            "a library can call commands only in its functions",
        ));
        true
    }

    fn may_call(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }

    // Each core loads it, so its messages would be repeated.
    fn log(&mut self, _: i64, _: &str) {}

    fn reserve(&mut self, bytes: usize, _: usize) -> bool {
        bytes <= KEPT_BYTES_MAX / 2
    }

    fn is_time_up(&mut self) -> bool {
        !(self.0)()
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        self.abort("");
    }
}

/// Replies with the error, if there is one.
fn finish(result: Result<(), CommandError>, reply: &mut dyn ValueSink) -> Outcome {
    match result {
        Ok(()) => Outcome::Done,
        Err(error) => {
            reply.error(&error);
            Outcome::Failed
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use fulmar_protocol::resp::{Encoder, RespVersion};
    use fulmar_shard::ValueSink;

    use super::{Host, Interpreter, Script};
    use crate::digest::Digest;

    /// Replies with the last argument and the number of arguments. Suspends scripts whenever it can.
    struct Echo;

    impl Host for Echo {
        fn call(&mut self, args: &[&[u8]], _: bool, reply: &mut dyn ValueSink) -> bool {
            reply.map(1);
            reply.bulk(args[args.len() - 1]);
            reply.array(2);
            reply.array(0);
            reply.integer(i64::try_from(args.len()).unwrap());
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

    pub(crate) fn interpreter() -> Interpreter {
        Interpreter::new(1 << 20, 1).unwrap()
    }

    /// The reply to a script.
    fn run(interpreter: &mut Interpreter, text: &str, keys: &[&[u8]], args: &[&[u8]]) -> String {
        run_with(interpreter, &mut Echo, text, (keys, args))
    }

    pub(crate) fn run_with(
        interpreter: &mut Interpreter,
        host: &mut dyn Host,
        text: &str,
        (keys, args): (&[&[u8]], &[&[u8]]),
    ) -> String {
        let digest = Digest::of(text.as_bytes());
        interpreter
            .compile(text.as_bytes(), digest, &mut || true)
            .unwrap();
        let (may_write, mut out) = (true, Vec::new());
        let script = Script {
            digest,
            is_function: false,
            keys,
            args,
            may_write,
        };
        let mut reply = Encoder::new(&mut out, RespVersion::Resp3);
        let mut outcome = interpreter.run(&script, host, &mut reply);
        while outcome.is_none() {
            outcome = interpreter.resume(host, &mut reply);
        }
        let reply = String::from_utf8(out).unwrap().replace("\r\n", " ");
        reply.replace(&digest.to_string(), "SHA")
    }

    #[test]
    fn scripts_find_nothing_that_others_left() {
        let mut interpreter = interpreter();
        let check = "return {#KEYS, #ARGV, KEYS[1], ARGV[1], tostring(KEYS.x), tostring(ARGV[4]), \
            cjson.encode(1.25)}";
        for spoil in [
            "return 1",
            "KEYS.x = 1",
            "KEYS[2] = 'left' ARGV[2] = 'left'",
            "setmetatable(KEYS, {__index = {x = 1}})",
            "for i = 1, 100 do ARGV[i] = i end",
            "for i = 1, 100 do ARGV['n' .. i] = i end for i = 1, 99 do ARGV['n' .. i] = nil end",
            "KEYS[1] = nil table.remove(ARGV)",
            "error('x')",
            "cjson.encode_number_precision(1)",
        ] {
            for keys in [&[&b"k"[..]; 3][..], &[b"k"], &[]] {
                run(&mut interpreter, spoil, keys, &[b"a"]);
                let reply = run(&mut interpreter, check, &[b"key"], &[b"arg"]);
                let want = "*7 :1 :1 $3 key $3 arg $3 nil $3 nil $4 1.25 ";
                assert_eq!(reply, want, "after {spoil}");
            }
        }
    }

    /// Places where Lua's own coroutines could not yield.
    const AROUND: [&str; 5] = [
        "BODY",
        "pcall(function() BODY end)",
        "coroutine.wrap(function() BODY end)()",
        "string.gsub('a', 'a', function() BODY end)",
        "local _ = setmetatable({}, {__index = function() BODY end}).x",
    ];

    #[test]
    fn a_suspended_script_continues_where_it_was() {
        let mut interpreter = interpreter();
        let body = "for i = 1, 5000 do n = n + redis.call('echo', i)[1] end";
        for around in AROUND {
            let text = format!("local n = 0 {} return n", around.replace("BODY", body));
            assert_eq!(run(&mut interpreter, &text, &[], &[]), ":12502500 ");
        }
    }

    #[test]
    fn a_suspended_script_can_be_aborted_or_dropped() {
        for around in AROUND {
            let (mut interpreter, mut out) = (interpreter(), Vec::new());
            let mut reply = Encoder::new(&mut out, RespVersion::Resp2);
            let text = around.replace("BODY", "while true do end");
            let script = Script {
                digest: Digest::of(text.as_bytes()),
                is_function: false,
                keys: &[],
                args: &[],
                may_write: true,
            };
            interpreter
                .compile(text.as_bytes(), script.digest, &mut || true)
                .unwrap();
            assert_eq!(interpreter.run(&script, &mut Echo, &mut reply), None);
            interpreter.abort("ERR enough");
            assert!((0..3).any(|_| interpreter.resume(&mut Echo, &mut reply).is_some()));
            assert_eq!(run(&mut interpreter, "return #{1}", &[], &[]), ":1 ");
            assert_eq!(interpreter.run(&script, &mut Echo, &mut reply), None);
            assert!(out.starts_with(b"-ERR enough script: "), "{text}");
        }
    }

    /// Lua ends the process at a memory error in some places. With each count another allocation fails.
    #[test]
    fn memory_can_run_out_anywhere() {
        const BODIES: [&str; 6] = [
            "coroutine.resume(co, unpack(many))",
            "wrapped(unpack(many))",
            "xpcall(error, error)",
            "redis.call('echo', cjson.encode(cjson.decode('[{\"a\": [1]}]')))",
            "('abc'):gsub('.', function(letter) return cmsgpack.pack({letter}) end)",
            "loadstring('return function(...) return {...} end')()(1)",
        ];
        for body in BODIES {
            let text = format!(
                "local many, fill = {{}} for i = 1, 3000 do many[i] = i end
                local co, wrapped = coroutine.create(function() end), coroutine.wrap(function() end)
                for i = 1, ARGV[1] do fill = {{fill}} end
                local _ = {body}"
            );
            let is_refused = |count: usize| {
                let mut interpreter = Interpreter::new(512 << 10, 1).unwrap();
                let reply = run(
                    &mut interpreter,
                    &text,
                    &[],
                    &[count.to_string().as_bytes()],
                );
                assert!(
                    reply == "_ " || reply.contains("not enough memory"),
                    "{body}: {reply}"
                );
                reply != "_ "
            };
            // From the first count that leaves too little, each leaves less.
            let counts: Vec<usize> = (0..10_000).collect();
            let first = counts.partition_point(|&count| !is_refused(count));
            assert!((1..9_000).contains(&first), "{body}: {first}");
            let failures = (0..100).filter(|step| is_refused(first + step * step / 8));
            assert!(failures.count() > 50, "{body}");
        }
    }

    /// Lua leaves a table broken if it can grow only one of its two parts, and skips a hook for which it has no stack.
    #[test]
    fn no_script_outlives_a_refused_allocation() {
        let mut interpreter = interpreter();
        for catcher in [
            "pcall(grow)",
            "xpcall(grow, tostring)",
            "coroutine.resume(coroutine.create(grow))",
            "coroutine.wrap(function() for _ in xpcall, grow, false do end end)()",
        ] {
            let text = format!(
                "local function grow() local t while true do t = {{t}} end end {catcher} return 1"
            );
            let reply = run(&mut interpreter, &text, &[], &[]);
            assert_eq!(reply, "-ERR Error running script SHA, not enough memory ");
        }
        let huge = format!("return '{}'", "x".repeat(2 << 20));
        let compiled = interpreter.compile(huge.as_bytes(), Digest::of(b""), &mut || true);
        assert!(compiled.is_err());
        assert_eq!(run(&mut interpreter, "return #{1}", &[], &[]), ":1 ");
    }

    /// Results that don't fit stay on their coroutine, and Lua calls the last of them when that is resumed again.
    #[test]
    fn a_coroutine_whose_results_were_too_many_does_no_harm() {
        let text = "local many = {} for i = 1, 7999 do many[i] = coroutine.yield end
            local co = coroutine.create(function() return unpack(many) end)
            pcall(coroutine.resume, co) coroutine.resume(co, 1) return coroutine.resume(co, 1)";
        assert_eq!(run(&mut interpreter(), text, &[], &[]), "_ ");
    }

    #[test]
    fn xpcall_passes_on_many_results() {
        let text = "return select('#', xpcall(function() return unpack({}, 1, 30) end, error))";
        assert_eq!(run(&mut interpreter(), text, &[], &[]), ":31 ");
    }

    /// Between a call and one that takes its results, Lua's stack seems to end below the function's registers.
    #[test]
    fn a_collection_keeps_all_registers() {
        let nils = ", nil".repeat(200);
        let body = format!("type(text:sub(i)) n = n + select('#'{nils})");
        let text =
            format!("local text, n = ('x'):rep(1e6), 0 for i = 1, 50 do {body} end return n");
        let mut interpreter = Interpreter::new(32 << 20, 1).unwrap();
        assert_eq!(run(&mut interpreter, &text, &[], &[]), ":10000 ");
    }

    #[test]
    fn arguments_and_compiling_leave_little_garbage() {
        let mut interpreter = interpreter();
        let is_tidy = |interpreter: &Interpreter| !interpreter.lua.state().heap.is_untidy();
        let plain = "return tonumber(ARGV[1])";
        run(&mut interpreter, plain, &[], &[&vec![b'x'; 2 << 20]]);
        assert!(is_tidy(&interpreter));
        for letter in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            let text = format!("return '{}'", letter.repeat(200_000));
            let digest = Digest::of(text.as_bytes());
            (interpreter.compile(text.as_bytes(), digest, &mut || true)).unwrap();
            assert!(is_tidy(&interpreter));
        }
    }

    #[test]
    fn arguments_are_in_order_whatever_their_table_held() {
        let mut interpreter = interpreter();
        let litter = "for i = 1, 100 do ARGV['n' .. i] = 1 end for key in pairs(ARGV) do ARGV[key] = nil end";
        run(&mut interpreter, litter, &[], &[]);
        let join = "local all = '' for _, one in pairs(ARGV) do all = all .. one end return all";
        let joined = run(&mut interpreter, join, &[], &[b"a", b"b", b"c"]);
        assert_eq!(joined, "$3 abc ");
    }

    #[test]
    fn a_weak_table_is_answered_with_the_pairs_that_are_announced() {
        let mut interpreter = interpreter();
        let text = "local weak = setmetatable({}, {__mode = 'v'}) for i = 1, ARGV[1] do weak[i] = {} end \
            return {map = weak}";
        for count in 0..1_500 {
            let reply = run(&mut interpreter, text, &[], &[count.to_string().as_bytes()]);
            let header = format!("%{} ", reply.matches(':').count());
            assert!(reply.starts_with(&header), "{count}");
        }
    }

    #[test]
    fn compiling_ends_when_it_is_told_to() {
        let (mut interpreter, mut pieces) = (interpreter(), 0);
        // Each beginning of it is a valid script, too.
        let text = format!("{} return 1", " ".repeat(10_000));
        let digest = Digest::of(text.as_bytes());
        let mut continues = || {
            pieces += 1;
            pieces < 5
        };
        assert!(
            interpreter
                .compile(text.as_bytes(), digest, &mut continues)
                .is_err()
        );
        assert!(!interpreter.knows(digest));
        assert_eq!(run(&mut interpreter, &text, &[], &[]), ":1 ");
    }

    #[test]
    fn many_arguments_go_in_and_out() {
        let mut interpreter = interpreter();
        for count in [0, 1, 7, 8, 9, 500, 3, 7_000] {
            let args = vec![&b"x"[..]; count];
            let text = "return redis.call('echo', unpack(ARGV))[2][2] + #ARGV";
            let want = format!(":{} ", 2 * count + 1);
            assert_eq!(run(&mut interpreter, text, &[], &args), want);
        }
    }

    #[test]
    fn error_replies_end_at_a_zero() {
        let mut interpreter = interpreter();
        for (text, want) in [
            ("a b", "-a b "),
            ("-x", "-ERR x "),
            ("\\0 b", "-ERR  "),
            ("a b\\0c", "-a b "),
        ] {
            let text = format!("return redis.error_reply('{text}')");
            assert_eq!(run(&mut interpreter, &text, &[], &[]), want);
        }
    }

    #[test]
    fn replies_are_tables_in_tables() {
        let mut interpreter = interpreter();
        let text = "redis.setresp(3) return redis.call('echo', 5.5)";
        let want = "%1 $3 5.5 *2 *0 :2 ";
        assert_eq!(run(&mut interpreter, text, &[], &[]), want);
        let text = "return redis.call('echo', 'a')";
        let want = "*2 $1 a *2 *0 :2 ";
        assert_eq!(run(&mut interpreter, text, &[], &[]), want);
    }
}
