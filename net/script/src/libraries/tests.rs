//! Our replacements give the same results and errors as Lua's own functions.

use crate::lua::{Lua, Stack};
use crate::sandbox;
use crate::state::State;

/// Turns all results of `CALL`, or its error, into one text.
const SHOW: &str = "
    local function show(...)
        local all = {}
        for i = 1, select('#', ...) do
            local value = select(i, ...)
            local has_address = type(value) == 'table' or type(value) == 'function'
            all[i] = type(value) .. ':' .. (has_address and '' or tostring(value))
        end
        return table.concat(all, ' ')
    end
    local function each(next_match)
        local all = {}
        repeat all[#all + 1] = show(next_match()) until all[#all] == ''
        return table.concat(all, '|')
    end
    local t = {1, 5, 3, 2}
    return show(pcall(function() return show(CALL), show(unpack(t, -2, 8)) end))";

/// Lua as it comes, and the sandbox.
struct Both([Lua; 2]);

impl Both {
    fn new() -> Self {
        let both = [(); 2].map(|()| Lua::new(State::new(1 << 20)));
        sandbox::build(&mut both[1].stack());
        Self(both)
    }

    /// Asserts that an expression has the same results in both, and returns them.
    fn compare(&self, call: &str) -> String {
        let text = SHOW.replace("CALL", call);
        let [want, got] = self.0.each_ref().map(|lua| run(&mut lua.stack(), &text));
        assert_eq!(got, want, "{call}");
        got
    }
}

fn run(stack: &mut Stack<'_>, text: &str) -> String {
    stack.state.heap.begin();
    let loaded = stack.load(text.as_bytes(), b"@test", &mut || true);
    let has_run = loaded.and_then(|()| stack.call(0, Some(1), None)).is_ok();
    let result = stack.as_text(-1).unwrap().escape_ascii().to_string();
    assert!(has_run, "{text}: {result}");
    stack.pop();
    result
}

struct Random(u64);

impl Random {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005) + 1;
        choices[usize::try_from(self.0 >> 33).unwrap() % choices.len()]
    }

    /// A string of up to eight parts, in quotes.
    fn text(&mut self, parts: &str) -> String {
        let parts: Vec<&str> = parts.split(',').collect();
        let count = self
            .pick(&["", "1", "12", "12", "123", "1234", "12345678"])
            .len();
        let text: String = (0..count).map(|_| self.pick(&parts)).collect();
        format!("'{text}'")
    }
}

#[test]
fn patterns_match_as_in_lua() {
    const TEXT: &str = r"a,a,b,ab,B,1, ,\v,(,),-,],^,%,\000,\200,.";
    const PATTERN: &str = r"a,a,b,.,.,*,+,-,?,(,),(.),(a*),(),^,$,%,[,],[^,[ab],[a-c],[%a-],[]],[%--%%],%a,%A,%s,%p,%w,%c,%d,%l,%u,%x,%z,%Z,%.,%1,%2,%0,%b(),%baa,%b,%f[a],%f[%z],%f,\000,\200";
    const TEMPLATE: &str = "x,%0,%1,%2,%%,%,%y";
    let (both, mut random) = (Both::new(), Random(1));
    let (mut matches, mut errors) = (0, 0);
    for _ in 0..30_000 {
        let both_texts = format!("{}, {}", random.text(TEXT), random.text(PATTERN));
        let number = random.pick(&["nil", "nil", "nil", "0", "1", "2", "-1", "-3", "-20", "20"]);
        let call = match random.pick(&["find", "plain", "match", "gmatch", "text", "other"]) {
            "plain" => format!("string.find({both_texts}, {number}, true)"),
            "gmatch" => format!("each(string.gmatch({both_texts}))"),
            "text" => format!(
                "string.gsub({both_texts}, {}, {number})",
                random.text(TEMPLATE)
            ),
            "other" => {
                let replacement = random.pick(&[
                    "show",
                    "string.upper",
                    "function() end",
                    "function() return {} end",
                    "{a = 'A', b = false, ab = 5, 'first'}",
                    "setmetatable({}, {__index = function(_, key) return key .. key end})",
                    "7",
                    "nil",
                ]);
                format!("string.gsub({both_texts}, {replacement}, {number})")
            }
            name => format!("string.{name}({both_texts}, {number})"),
        };
        let result = both.compare(&call);
        errors += usize::from(result.starts_with("boolean:false"));
        matches += usize::from(result.starts_with("boolean:true string:number"));
    }
    assert!(matches > 1_000 && errors > 1_000, "{matches}, {errors}");
}

#[test]
fn any_arguments_are_treated_as_in_lua() {
    const FUNCTIONS: &str = "table.concat table.insert table.remove table.sort table.foreach table.foreachi unpack next rawget \
        string.rep string.find string.match string.gsub string.char string.format math.max math.min";
    const VALUES: [&str; 16] = [
        "t",
        "t",
        "t",
        "nil",
        "0",
        "1",
        "3",
        "-1",
        "7",
        "2.7",
        "'2'",
        "'%d'",
        "''",
        "false",
        "rawequal",
        "function(a, b) return a > b or nil end",
    ];
    let (both, mut random) = (Both::new(), Random(2));
    for name in FUNCTIONS.split_whitespace() {
        for _ in 0..400 {
            let count = random
                .pick(&["", "1", "12", "12", "123", "123", "1234"])
                .len();
            let args: Vec<&str> = (0..count).map(|_| random.pick(&VALUES)).collect();
            both.compare(&format!("{name}({})", args.join(", ")));
        }
    }
}

#[test]
fn special_cases_are_as_in_lua() {
    let both = Both::new();
    for call in [
        "pcall()",
        "pcall(nil)",
        "pcall(error)",
        "pcall(select, 2, 'a', 'b', nil)",
        "pcall(error, 'x', 2)",
        "pairs(5)",
        "table.sort({1, 'a', 2})",
        "table.sort({{}, {}})",
        "loadstring('return ...', 'name')(1, 2)",
        "loadstring('return +')",
        "loadstring('return +', '=name')",
        "loadstring(('local a = 1 '):rep(100) .. 'return a')()",
        "loadstring({})",
        "load(string.gmatch('return 1 + 2', '.'))()",
        "load(string.gmatch('return +', '.'), '@name')",
        "load(function() error('x') end)",
        "load('x')",
        "collectgarbage('none')",
        "collectgarbage()",
        "string.rep('abc', 5000) == ('abc'):rep(2500) .. ('abc'):rep(2500)",
        "string.match(('a'):rep(40), ('(a)'):rep(33))",
        "string.match(('a'):rep(40), ('(a)'):rep(32))",
        "string.find(('a'):rep(9000), ('a'):rep(8000) .. '$')",
    ] {
        both.compare(call);
    }
}

#[test]
fn every_byte_of_a_long_string_is_hashed() {
    // If all keys had the same hash, a table's order would only depend on the order of insertion.
    let lua = Lua::new(State::new(1 << 20));
    let order = |first: u8| {
        let text = format!(
            "local numbers, order = {{}}, {{}}
            for i = 1, 60 do numbers[('x'):rep(998) .. string.char({first} + i) .. 'x'] = i end
            for _, i in pairs(numbers) do order[#order + 1] = i end
            return table.concat(order, ' ')"
        );
        run(&mut lua.stack(), &text)
    };
    assert_ne!(order(0), order(77));
}
