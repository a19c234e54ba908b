//! Checks whether a script can use only the keys that it declares: then it needs only their shards.
//!
//! The check is cheap, and reads only the text: each `redis.call` must name its command in quotes, and where the
//! command has keys there must be `KEYS[...]`, or a local variable with that value. All other scripts may use any key.
//! The same reading tells whether a script can store data.

use fulmar_commands::table::{Flags, Scope, find};

use crate::tokens::{Token, tokens};

/// Longer scripts are not checked, since the time for that grows with the square of their length.
const TOKENS_MAX: usize = 2_000;

/// Names through which a script could use other keys without being noticed.
const OPAQUE: [&[u8]; 7] = [
    b"_G",
    b"getmetatable",
    b"load",
    b"loadstring",
    b"rawget",
    b"rawset",
    b"setmetatable",
];

/// Whether a script can use only the keys that it declares. False if that is not certain.
#[must_use]
pub fn declares_all_keys(text: &[u8]) -> bool {
    let Some(tokens) = tokens(text, TOKENS_MAX) else {
        return false;
    };
    let proof = Proof {
        names: names_of_keys(&tokens),
        tokens: &tokens,
    };
    (0..tokens.len()).all(|at| proof.is_harmless(at))
}

/// Whether a script names a command that may need memory. Unless each of its calls begins with a name in quotes, any
/// string in its text counts.
#[must_use]
pub fn names_storing_command(text: &[u8]) -> bool {
    let names = called_names(text).unwrap_or_else(|| {
        let strings = text.split(|&byte| byte == b'"' || byte == b'\'');
        strings.collect()
    });
    let mut specs = names.into_iter().filter_map(find);
    specs.any(|spec| spec.flags.contains(Flags::DENY_OOM))
}

/// The names of all commands that a script can call; `None` if they are not certain.
fn called_names(text: &[u8]) -> Option<Vec<&[u8]>> {
    let (tokens, mut names) = (tokens(text, TOKENS_MAX)?, Vec::new());
    for at in 0..tokens.len() {
        match tokens[at..] {
            [
                Token::Word(b"redis"),
                Token::Sign(b'.'),
                Token::Word(b"call" | b"pcall"),
                ref rest @ ..,
            ] => match *rest {
                [
                    Token::Sign(b'('),
                    Token::Text(name),
                    Token::Sign(b',' | b')'),
                    ..,
                ] => names.push(name),
                _ => return None,
            },
            [Token::Word(b"redis"), Token::Sign(b'.'), ..] => {}
            [Token::Word(word), ..] if word == b"redis" || OPAQUE.contains(&word) => return None,
            _ => {}
        }
    }
    Some(names)
}

struct Proof<'t, 'a> {
    tokens: &'t [Token<'a>],
    /// The local variables whose only value is a declared key.
    names: Vec<&'a [u8]>,
}

impl Proof<'_, '_> {
    fn is_sign(&self, at: usize, sign: u8) -> bool {
        self.tokens.get(at) == Some(&Token::Sign(sign))
    }

    fn is_word(&self, at: usize, word: &[u8]) -> bool {
        self.tokens.get(at) == Some(&Token::Word(word))
    }

    fn is_harmless(&self, at: usize) -> bool {
        match self.tokens[at] {
            Token::Word(b"KEYS") => self.only_reads_keys(at),
            Token::Word(b"redis") => self.is_sign(at + 1, b'.') && self.calls_declared(at + 2),
            // They may only be called: a script that redefines them could return any key.
            Token::Word(b"unpack" | b"ipairs") => {
                let before = at.checked_sub(1).map(|before| self.tokens[before]);
                let is_own = matches!(
                    before,
                    Some(Token::Word(b"function") | Token::Sign(b'.' | b':'))
                );
                !is_own && self.is_sign(at + 1, b'(')
            }
            Token::Word(word) => !OPAQUE.contains(&word),
            Token::Text(_) | Token::Sign(_) => true,
        }
    }

    /// Whether `KEYS` is only read here: by `KEYS[...]` without an assignment, `#KEYS`, `unpack(KEYS` or `ipairs(KEYS`.
    fn only_reads_keys(&self, at: usize) -> bool {
        if self.is_sign(at + 1, b'[') {
            return self
                .after_brackets(at + 1)
                .is_some_and(|end| !self.is_assigned(end));
        }
        let is_argument = at > 1
            && self.is_sign(at - 1, b'(')
            && (self.is_word(at - 2, b"unpack") || self.is_word(at - 2, b"ipairs"));
        is_argument || at > 0 && self.is_sign(at - 1, b'#')
    }

    /// Whether `=` follows, and not `==`.
    fn is_assigned(&self, at: usize) -> bool {
        self.is_sign(at, b'=') && !self.is_sign(at + 1, b'=')
            // In an assignment to several variables.
            || self.is_sign(at, b',') && !self.is_in_list(at)
    }

    /// Whether the innermost bracket around a token contains a list of values, and not the statements of a function.
    fn is_in_list(&self, at: usize) -> bool {
        let mut depth = 0;
        for token in self.tokens[..at].iter().rev() {
            match token {
                Token::Word(b"function") if depth == 0 => return false,
                token => depth += depth_change(*token),
            }
            if depth > 0 {
                return true;
            }
        }
        false
    }

    /// The index after the bracket that closes the one at `at`.
    fn after_brackets(&self, at: usize) -> Option<usize> {
        let mut depth = 0;
        for (offset, token) in self.tokens[at..].iter().enumerate() {
            depth += depth_change(*token);
            if depth == 0 {
                return Some(at + offset + 1);
            }
        }
        None
    }

    /// Whether the function after `redis.` uses only declared keys. Those that call no command use none.
    fn calls_declared(&self, at: usize) -> bool {
        if !self.is_word(at, b"call") && !self.is_word(at, b"pcall") {
            return true;
        }
        let (true, Some(Token::Text(name))) = (self.is_sign(at + 1, b'('), self.tokens.get(at + 2))
        else {
            return false;
        };
        let Some(spec) =
            find(name).filter(|spec| !spec.is_container() && spec.reads_other_keys.is_none())
        else {
            return false;
        };
        match spec.scope {
            Scope::Connection => true,
            Scope::Keys if spec.has_one_key => self.key_at(at + 3).is_some(),
            // All of its arguments are keys.
            Scope::Keys if spec.values.first == 0 => {
                let mut next = at + 3;
                while !self.is_sign(next, b')') {
                    match self.key_at(next) {
                        Some(after) => next = after,
                        None => return false,
                    }
                }
                true
            }
            _ => false,
        }
    }

    /// The index after a comma and a declared key, if these come next.
    fn key_at(&self, at: usize) -> Option<usize> {
        if !self.is_sign(at, b',') {
            return None;
        }
        let after = match self.tokens.get(at + 1)? {
            Token::Word(b"KEYS") if self.is_sign(at + 2, b'[') => self.after_brackets(at + 2)?,
            Token::Word(b"unpack") if self.is_word(at + 3, b"KEYS") => {
                self.after_brackets(at + 2)?
            }
            Token::Word(name) if self.names.contains(name) => at + 2,
            _ => return None,
        };
        let ends = self.is_sign(after, b',') || self.is_sign(after, b')');
        ends.then_some(after)
    }
}

/// The local variables that `local NAME = KEYS[...]` defines, and that get no other value.
fn names_of_keys<'a>(tokens: &[Token<'a>]) -> Vec<&'a [u8]> {
    let proof = Proof {
        tokens,
        names: Vec::new(),
    };
    let mut names = Vec::new();
    for at in 0..tokens.len() {
        let Some(&Token::Word(name)) = tokens.get(at + 1) else {
            continue;
        };
        let is_of_key = proof.is_word(at, b"local")
            && proof.is_sign(at + 2, b'=')
            && proof.is_word(at + 3, b"KEYS")
            && proof.is_sign(at + 4, b'[');
        // A word other than `and` and `or` begins the next statement. Any other sign continues this one.
        let ends = |end: usize| match tokens.get(end) {
            None | Some(Token::Sign(b';')) => true,
            Some(Token::Word(word)) => !matches!(*word, b"and" | b"or"),
            Some(_) => false,
        };
        if is_of_key
            && proof.after_brackets(at + 4).is_some_and(ends)
            && is_bound_once(&proof, name)
        {
            names.push(name);
        }
    }
    names
}

/// Whether a variable gets a value only once in the text.
fn is_bound_once(proof: &Proof<'_, '_>, name: &[u8]) -> bool {
    let mut count = 0;
    let mut is_binding = false;
    for at in 0..proof.tokens.len() {
        match proof.tokens[at] {
            // Between these are the variables of a loop, or a function's parameters.
            Token::Word(b"for" | b"function") => is_binding = true,
            Token::Word(b"in" | b"do") | Token::Sign(b')') => is_binding = false,
            Token::Word(word) if word == name => {
                let is_field = at > 0 && proof.is_sign(at - 1, b'.');
                count += usize::from(is_binding || !is_field && proof.is_assigned(at + 1));
            }
            _ => {}
        }
        if count > 1 {
            break;
        }
    }
    count == 1
}

fn depth_change(token: Token<'_>) -> i32 {
    match token {
        Token::Sign(b'(' | b'[' | b'{') => 1,
        Token::Sign(b')' | b']' | b'}') => -1,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::{declares_all_keys, names_storing_command};

    #[test]
    fn a_string_is_no_command_if_all_calls_name_theirs() {
        for text in [
            "if redis.call('type', KEYS[1]).ok == 'set' then redis.call('del', KEYS[1]) end",
            "redis.log(redis.LOG_NOTICE, 'append') return redis.pcall('hdel', KEYS[1], 'copy')",
            "return redis.call(ARGV[1], KEYS[1])",
        ] {
            assert!(!names_storing_command(text.as_bytes()), "{text}");
        }
        for text in [
            "redis.call('del', KEYS[1]) redis.pcall(\"SET\", KEYS[2], 1)",
            "local name = 'set' redis.call(name, KEYS[1], 1)",
            "redis.call('del' and 'set', KEYS[1], 1)",
            "local call = redis.call call('set', KEYS[1], 1)",
            "local r = redis r.call('set', KEYS[1], 1)",
            "_G['redis'].call('set', KEYS[1], 1)",
            "redis.call('set', KEYS[1], [[x]])",
        ] {
            assert!(names_storing_command(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn plain_scripts_are_proven() {
        for text in [
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end",
            "local key = KEYS[1]\nlocal n = redis.call('INCR', key) -- counts\nif n == 1 then redis.call(\"EXPIRE\", key, ARGV[1]) end return n",
            "for i = 1, #KEYS do redis.call('set', KEYS[i], ARGV[1], 'PX', ARGV[2]) end",
            "return redis.call('exists', unpack(KEYS)) + redis.call('del', KEYS[1], KEYS[2])",
            "redis.replicate_commands() local now = redis.call('TIME') return {now[1], redis.call('get', KEYS[1])}",
            "return redis.call('get', KEYS[#KEYS - (1 + 0)])",
            "return 5",
        ] {
            assert!(declares_all_keys(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn what_may_use_other_keys_is_not() {
        for text in [
            "return redis.call('get', ARGV[1])",
            "return redis.call('get', KEYS[1] .. ':x')",
            "return redis.call('get', 'x')",
            "-- x\rreturn redis.call('get', 'x')",
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call('mset', KEYS[1], 1, ARGV[1], 2)",
            "return redis.call('del', KEYS[1], ARGV[1])",
            "return redis.call('keys', '*')",
            "return redis.call('dbsize')",
            "return pcall(redis.call, 'get', 'x')",
            "local call = redis.call return call('get', 'x')",
            "local r = redis return r.call('get', 'x')",
            "return redis['call']('get', 'x')",
            "KEYS[1] = 'x' return redis.call('get', KEYS[1])",
            "KEYS[1], KEYS[2] = 'x', 'y' return redis.call('get', KEYS[1])",
            "local a pcall(function() KEYS[1], a = 'x', 1 redis.call('set', KEYS[1], 1) end)",
            "KEYS = {'x'} return redis.call('get', KEYS[1])",
            "local KEYS = {'x'} return redis.call('get', KEYS[1])",
            "table.insert(KEYS, 'x') return redis.call('get', KEYS[#KEYS])",
            "local k = KEYS[1] k = 'x' return redis.call('get', k)",
            "local k = KEYS[1] local a, k = 1, 'x' return redis.call('get', k)",
            "local k = KEYS[1] k, a = 'x', 1 return redis.call('get', k)",
            "local k = KEYS[1] for k in pairs({x = 1}) do redis.call('get', k) end",
            "local k = KEYS[1] for i, k in ipairs({'x'}) do redis.call('get', k) end",
            "local k = KEYS[1] local f = function(a, k) return redis.call('get', k) end return f(1, 'x')",
            "local k = KEYS[1] .. 'x' return redis.call('get', k)",
            "local k = KEYS[1] or 'x' return redis.call('get', k)",
            "local unpack = function() return 'x' end return redis.call('del', unpack(KEYS))",
            "local function unpack() return 'x' end return redis.call('del', unpack(KEYS))",
            "local t = {['unpack'] = table.remove} t.unpack(KEYS) return redis.call('get', KEYS[1])",
            "return redis.call('get', KEYS[1], [[x]])",
            "rawset(KEYS, 1, 'x') return redis.call('get', KEYS[1])",
            "return loadstring(ARGV[1])()",
            "return redis.call('\\100el', KEYS[1], 'x')",
        ] {
            assert!(!declares_all_keys(text.as_bytes()), "{text}");
        }
    }
}
