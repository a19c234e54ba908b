//! The Lua interpreter of a core, which compiles each script once, and runs one script at a time.

use std::ffi::c_int;
use std::rc::Rc;

use fulmar_protocol::CommandError;
use fulmar_shard::{Outcome, ValueSink};
use mlua::chunk::ChunkMode;
use mlua::{Error, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};

use crate::answer::answer;
use crate::digest::{Digest, DigestMap};
use crate::failure::{failure, handle_error};
use crate::fiber::Fiber;
use crate::host::{Host, Script};
use crate::libraries;
use crate::plain::Program;
use crate::raise::{SCRIPT_NAME, error_value};
use crate::shebang::read_shebang;
use crate::stack::Stack;
use crate::state::State;

/// The number of Lua instructions between two checks of a script's running time. One of them can take long, such as a
/// call of `string.rep`.
const INSTRUCTIONS_PER_CHECK: u32 = 250;
/// The most bytes in the texts of compiled scripts. Beyond this all of them are dropped.
const TEXTS_BYTES_MAX: usize = 2 << 20;
const PROGRAM: &str = include_str!("sandbox.lua");

struct Compiled {
    /// Its index in the table of compiled functions.
    number: i64,
    /// Its program, if it runs without Lua.
    plain: Option<Program>,
    /// Whether it may write according to its first line, if that is a shebang.
    writes: Option<bool>,
}

/// Stack indices of what all scripts need, at the bottom of the stack: first Lua's table of global variables.
const GLOBALS: c_int = 1;
/// The function [`handle_error`].
const ERROR_HANDLER: c_int = 2;
/// The table of compiled functions.
const FUNCTIONS: c_int = 3;

/// The tables with a script's input, and their global names.
const KEYS: (c_int, &str) = (4, "KEYS");
const ARGV: (c_int, &str) = (5, "ARGV");
/// With more strings than this a new table is made, which costs less than checking the last one.
const FEW_TEXTS: usize = 8;
/// The number of scripts that share a table. One that was large once stays slow to check.
const RUNS_PER_TABLE: u32 = 256;

/// The Lua interpreter of a core.
pub struct Interpreter {
    compiled: DigestMap<Compiled>,
    functions: Table,
    /// The length of their texts.
    texts_bytes: usize,
    /// The number of scripts that were run with Lua.
    runs: u32,
    /// The script that has begun and not ended.
    running: Option<Digest>,
    /// Calls the function on top of the stack. It is dropped before `lua`.
    fiber: Fiber,
    stack: Stack,
    lua: Lua,
    /// Lua's functions have pointers to it, so it is dropped after `lua`.
    state: Rc<State>,
}

impl Interpreter {
    /// Creates an interpreter whose scripts may use `script_bytes_max` each. `seed` is for `math.random`.
    ///
    /// # Errors
    /// If there is not enough memory for Lua itself.
    pub fn new(script_bytes_max: usize, seed: u32) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let state = Rc::new(State::new(&lua, script_bytes_max));
        let globals = lua.globals();
        let parts = lua.create_table()?;
        libraries::add_to(&parts, &lua, &state)?;
        let watched = Rc::clone(&state);
        parts.raw_set(
            "check",
            lua.create_function(move |lua, ()| watched.check(lua))?,
        )?;
        parts.raw_set("loadstring", lua.create_function(load_string)?)?;
        parts.raw_set("error_value", lua.create_function(error_value)?)?;
        let ended = Rc::clone(&state);
        let is_over = lua.create_function(move |_, ()| Ok(ended.ending.get().is_some()))?;
        parts.raw_set("is_over", is_over)?;
        let program = lua.load(PROGRAM).set_name("=sandbox");
        let sandbox: Table = program.call((&globals, parts))?;
        lua.set_globals(sandbox)?;
        let watched = Rc::clone(&state);
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(triggers, move |lua, _| {
            watched.check(lua).map(|()| VmState::Continue)
        })?;
        libraries::random::seed(&state, seed);
        let (handle_error, functions) = (lua.create_function(handle_error)?, lua.create_table()?);
        let bottom = [
            Value::Table(globals),
            Value::Function(handle_error),
            Value::Table(functions.clone()),
            Value::Nil,
            Value::Nil,
        ];
        let stack = Stack::bottom(&lua, bottom)?;
        let (mut called, shared, weak) = (stack.clone(), Rc::clone(&state), lua.weak());
        let call = move || {
            let lua = weak.upgrade();
            let has_returned = shared.with_memory_limit(&lua, || called.call(ERROR_HANDLER));
            let has_succeeded = has_returned && shared.ending.get().is_none();
            // Here it can be suspended. Only the result is left for later.
            shared.tidy(&lua);
            has_succeeded
        };
        Ok(Self {
            compiled: DigestMap::default(),
            functions,
            texts_bytes: 0,
            runs: 0,
            running: None,
            fiber: Fiber::new(Rc::clone(&state.suspender), call)?,
            stack,
            lua,
            state,
        })
    }

    /// Whether a script is compiled.
    #[must_use]
    pub fn knows(&self, digest: Digest) -> bool {
        self.compiled.contains_key(&digest)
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
        assert!(self.running.is_none(), "one script at a time");
        let refuse = |text, reply| Some(finish(Err(CommandError::script(text)), reply));
        let Some(compiled) = self.compiled.get(&script.digest) else {
            return refuse("ERR no such script", reply);
        };
        if !script.may_write && compiled.writes == Some(true) {
            let text = "ERR Can not execute a script with write flag using *_ro command.";
            return refuse(text, reply);
        }
        let may_write = script.may_write && compiled.writes != Some(false);
        if let Some(program) = &compiled.plain {
            let limits = (may_write, self.state.script_bytes_max);
            return Some(finish(
                program.run(script, limits, &self.lua, host, reply),
                reply,
            ));
        }
        let may_reuse = !self.runs.is_multiple_of(RUNS_PER_TABLE);
        self.runs = self.runs.wrapping_add(1);
        set_input(&mut self.stack, KEYS, script.keys, may_reuse);
        set_input(&mut self.stack, ARGV, script.args, may_reuse);
        self.stack.push_element(FUNCTIONS, compiled.number);
        self.state.begin(&self.lua);
        self.state.may_write.set(may_write);
        self.running = Some(script.digest);
        self.resume(host, reply)
    }

    /// Continues the suspended script. The result is that of [`run`](Self::run).
    ///
    /// # Panics
    /// If there is none.
    pub fn resume(&mut self, host: &mut dyn Host, reply: &mut dyn ValueSink) -> Option<Outcome> {
        let digest = self.running.expect("a script has begun");
        let has_succeeded = self.state.host.lend(host, || self.fiber.resume())?;
        self.running = None;
        let result = match (has_succeeded, self.state.ending.take()) {
            (true, _) => answer(&mut self.stack, self.state.is_resp3.get(), reply),
            (false, ending) => Err(failure(&mut self.stack, digest, ending)),
        };
        self.stack.truncate(ARGV.0);
        if self.state.tidy(&self.lua) {
            self.state.kept_bytes.set(self.lua.used_memory());
        }
        Some(finish(result, reply))
    }

    /// Makes the suspended script fail with this error when it is resumed. The script can't catch it.
    pub fn abort(&mut self, error: &'static str) {
        self.state.ending.set(self.running.and(Some(error)));
    }

    /// Compiles a script, and keeps it.
    ///
    /// # Errors
    /// If it is not a valid script.
    ///
    /// # Panics
    /// If a script is suspended.
    pub fn compile(&mut self, text: &[u8], digest: Digest) -> Result<(), CommandError> {
        assert!(self.running.is_none(), "Lua is in use");
        let (program, writes) = read_shebang(text)?;
        let chunk = self
            .lua
            .load(program)
            .set_name(SCRIPT_NAME)
            .set_mode(ChunkMode::Text);
        let function = chunk.into_function().map_err(|error| {
            let why = match error {
                Error::SyntaxError { message, .. } => message,
                error => error.to_string(),
            };
            CommandError::script(format!("ERR Error compiling script (new function): {why}"))
        })?;
        self.texts_bytes += text.len();
        if self.texts_bytes > TEXTS_BYTES_MAX {
            self.compiled.clear();
            let _ = self.functions.clear();
            self.texts_bytes = text.len();
        }
        let next = i64::try_from(self.compiled.len() + 1).unwrap_or(i64::MAX);
        let known = self.compiled.get(&digest);
        let number = known.map_or(next, |known| known.number);
        let kept = self.functions.raw_set(number, function);
        kept.map_err(|_| CommandError::OutOfMemory)?;
        let plain = Program::parse(program);
        let compiled = Compiled {
            number,
            plain,
            writes,
        };
        self.compiled.insert(digest, compiled);
        Ok(())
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

/// Sets a script's `KEYS` or `ARGV`. The table of the last script is used again, unless other values are left in it.
fn set_input(stack: &mut Stack, (at, name): (c_int, &str), texts: &[&[u8]], may_reuse: bool) {
    if may_reuse && texts.len() <= FEW_TEXTS {
        stack.fill(at, texts);
        if stack.has_only(at, texts.len()) {
            return;
        }
    }
    stack.push_table();
    stack.replace(at);
    stack.push_text(name.as_bytes());
    stack.push_copy(at);
    stack.set_field(GLOBALS);
    stack.fill(at, texts);
}

/// `loadstring`, for text only, since crafted bytecode could break out of the sandbox.
fn load_string(
    lua: &Lua,
    (text, name): (LuaString, Option<LuaString>),
) -> mlua::Result<(Value, Value)> {
    let name = name.as_ref().unwrap_or(&text).to_string_lossy();
    let name = name.split('\0').next().unwrap_or_default();
    let bytes = text.as_bytes();
    let chunk = lua.load(&*bytes).set_name(name).set_mode(ChunkMode::Text);
    match chunk.into_function() {
        Ok(function) => Ok((Value::Function(function), Value::Nil)),
        Err(Error::SyntaxError { message, .. }) => {
            Ok((Value::Nil, Value::String(lua.create_string(message)?)))
        }
        Err(error) => Err(error),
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
        fn call(&mut self, args: &[&[u8]], _: bool, reply: &mut dyn ValueSink) {
            reply.map(1);
            reply.bulk(args[args.len() - 1]);
            reply.array(2);
            reply.array(0);
            reply.integer(i64::try_from(args.len()).unwrap());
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
        interpreter.compile(text.as_bytes(), digest).unwrap();
        let (may_write, mut out) = (true, Vec::new());
        let script = Script {
            digest,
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
        let check = "return {#KEYS, #ARGV, KEYS[1], ARGV[1], tostring(KEYS.x), tostring(ARGV[4])}";
        for spoil in [
            "return 1",
            "KEYS.x = 1",
            "KEYS[2] = 'left' ARGV[2] = 'left'",
            "setmetatable(KEYS, {__index = {x = 1}})",
            "for i = 1, 100 do ARGV[i] = i end",
            "for i = 1, 100 do ARGV['n' .. i] = i end for i = 1, 99 do ARGV['n' .. i] = nil end",
            "KEYS[1] = nil table.remove(ARGV)",
            "error('x')",
        ] {
            for keys in [&[&b"k"[..]; 3][..], &[b"k"], &[]] {
                run(&mut interpreter, spoil, keys, &[b"a"]);
                let reply = run(&mut interpreter, check, &[b"key"], &[b"arg"]);
                let want = "*6 :1 :1 $3 key $3 arg $3 nil $3 nil ";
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
                keys: &[],
                args: &[],
                may_write: true,
            };
            interpreter.compile(text.as_bytes(), script.digest).unwrap();
            assert_eq!(interpreter.run(&script, &mut Echo, &mut reply), None);
            interpreter.abort("ERR enough");
            assert!(interpreter.resume(&mut Echo, &mut reply).is_some());
            assert_eq!(run(&mut interpreter, "return #{1}", &[], &[]), ":1 ");
            assert_eq!(interpreter.run(&script, &mut Echo, &mut reply), None);
            assert!(out.starts_with(b"-ERR enough script: "), "{text}");
        }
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
