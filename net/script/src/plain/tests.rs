//! Plain scripts have the same results as with Lua.

use std::collections::BTreeMap;

use fulmar_protocol::CommandError;
use fulmar_shard::ValueSink;

use super::Program;
use crate::host::Host;
use crate::interpreter::tests::{interpreter, run_with};

/// Some commands of Redis, and one that fails.
#[derive(Default, PartialEq, Debug)]
struct Store(BTreeMap<Vec<u8>, Vec<u8>>);

impl Host for Store {
    fn call(&mut self, args: &[&[u8]], _: bool, reply: &mut dyn ValueSink) {
        match args {
            [b"get", key] => match self.0.get(*key) {
                Some(value) => reply.bulk(value),
                None => reply.null(),
            },
            [b"set", key, value] => {
                self.0.insert(key.to_vec(), value.to_vec());
                reply.ok();
            }
            [b"del", key] => reply.integer(self.0.remove(*key).is_some().into()),
            [b"all", ..] => {
                reply.map(self.0.len());
                for (key, value) in &self.0 {
                    reply.bulk(key);
                    reply.array(2);
                    reply.bulk(value);
                    reply.null();
                }
            }
            _ => reply.error(&CommandError::Syntax),
        }
    }

    fn may_call(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }

    fn log(&mut self, _: i64, _: &str) {}
}

/// Generates random scripts, most of which are plain.
struct Writer {
    state: u64,
    locals_count: usize,
}

impl Writer {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005) + 1;
        choices[usize::try_from(self.state >> 33).unwrap() % choices.len()]
    }

    fn block(&mut self, depth: usize) -> String {
        let (mut block, locals_count) = (String::new(), self.locals_count);
        for _ in 0..self.pick(&["", "1", "12", "123"]).len() {
            let space = self.pick(&[" ", "\n", "\r\n", " -- if\n", "; "]);
            block += &match self.pick(&["local", "local", "call", "if"]) {
                "local" => {
                    let value = self.expression(depth);
                    self.locals_count += 1;
                    format!("local v{} = {value}", self.locals_count)
                }
                "if" if depth > 0 => {
                    let (condition, then) = (self.expression(depth), self.block(depth - 1));
                    let (other, or_else) = (self.expression(depth), self.block(depth - 1));
                    let rest = match self.pick(&["", "else", "elseif"]) {
                        "elseif" => format!("elseif {other} then {or_else}"),
                        "else" => format!("else {or_else}"),
                        _ => String::new(),
                    };
                    format!("if {condition} then {then} {rest} end")
                }
                _ => self.call(),
            };
            block += space;
        }
        if self.pick(&["", "", "return"]) == "return" {
            block += &format!("return {}", self.expression(depth));
        }
        self.locals_count = locals_count;
        block
    }

    fn expression(&mut self, depth: usize) -> String {
        let form = self.pick(&[
            "operand", "call", "not", " and ", " or ", " == ", "~=", "()", "tonumber",
        ]);
        match form {
            _ if depth == 0 => self.operand(),
            "operand" => self.operand(),
            "call" => self.call(),
            "not" => format!("not {}", self.expression(depth - 1)),
            "tonumber" => format!("tonumber({})", self.expression(depth - 1)),
            "()" => format!("({})", self.expression(depth - 1)),
            sign => self.expression(depth - 1) + sign + &self.expression(depth - 1),
        }
    }

    fn call(&mut self) -> String {
        let command = self.pick(&[
            "'get', ",
            "'set', KEYS[1], ",
            "'del', ",
            "'all', ",
            "'get', 1, ",
        ]);
        format!("redis.call({command}{})", self.operand())
    }

    fn operand(&mut self) -> String {
        let known = [
            "KEYS[1]", "KEYS[2]", "ARGV[1]", "'a'", "\"\"", "12", "-3", "true", "false", "nil",
            "' 0x1f '", "'2.5e30'", "'-0'", "'nan'", "'-inf'",
        ];
        match self.pick(&["local", "KEYS", "else"]) {
            "local" if self.locals_count > 0 => format!("v{}", self.locals_count),
            "KEYS" => "KEYS[1]".to_owned(),
            _ => self.pick(&known).to_owned(),
        }
    }
}

#[test]
fn lua_does_the_same() {
    let mut interpreter = interpreter();
    let mut writer = Writer {
        state: 1,
        locals_count: 0,
    };
    let mut run = |text: &str| {
        let mut store = Store::default();
        store.0.insert(b"a".to_vec(), b"12".to_vec());
        let inputs: (&[&[u8]], &[&[u8]]) = (&[b"a", b"b"], &[b"12"]);
        let reply = run_with(&mut interpreter, &mut store, text, inputs);
        (reply, store)
    };
    let (mut count, mut errors) = (0, 0);
    for _ in 0..3_000 {
        let text = writer.block(3);
        if Program::parse(text.as_bytes()).is_some() {
            let plain = run(&text);
            assert_eq!(plain, run(&format!("local _ = {{}} {text}")), "{text}");
            count += 1;
            errors += usize::from(plain.0.starts_with('-'));
        }
    }
    assert!(
        count > 2_000 && errors > 100,
        "{count} scripts, {errors} errors"
    );
}

#[test]
fn what_is_not_plain_is_left_to_lua() {
    for text in [
        "return KEYS[1] .. 'x'",
        "return redis.call('get', KEYS[1])[1]",
        "return redis.call('set', KEYS[1], 1).ok",
        "return redis.call('get', KEYS[1]) + 1",
        "return redis.call('get', KEYS[1]), 2",
        "return redis.call('get', KEYS[1] or 'a')",
        "return redis.call(unpack(KEYS))",
        "return redis.pcall('get', KEYS[1])",
        "return tonumber('f', 16)",
        "local tonumber = 1 return tonumber(1)",
        "return 1.5",
        "return 0x10",
        "return -0",
        "return KEYS",
        "return KEYS[0]",
        "return #KEYS",
        "return {1}",
        "return 1 < 2",
        "return missing",
        "local redis = 1 return redis",
        "local a, b = 1 return a",
        "local a = 1 a = 2 return a",
        "if true then local a = 1 end return a",
        "local function f() end return 1",
        "while true do end",
        "do return 1 end",
        "return 'a\\n'",
        "return [[a]]",
        "return redis.call 'get'",
        "return redis.call()",
        "return redis.call('mget', 1, 2, 3, 4, 5, 6, 7, 8)",
        &"local a = 1 ".repeat(17),
    ] {
        assert!(Program::parse(text.as_bytes()).is_none(), "{text}");
    }
}
