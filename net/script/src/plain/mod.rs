//! Runs plain scripts without Lua, which would take most of their time. These only call commands, compare the replies
//! and return them, as scripts for locks and counters do.
//!
//! ```text
//! text -> parse.rs -> Program -> run.rs -> Host: executes the commands
//! ```
//!
//! All other scripts run entirely in Lua. Since Lua compiles each script first, its syntax is known to be valid here.

mod parse;
mod run;
#[cfg(test)]
mod tests;
mod value;

use value::Value;

/// A script without loops, in which each value is a reply, an argument or a constant.
pub(crate) struct Program(Block);

type Block = Vec<Statement>;

enum Statement {
    /// Defines a local variable. Variables are numbered in this order, and those of a block end with it.
    Local(Expression),
    Call(Expression),
    /// Executes the first block whose condition is true.
    If(Vec<(Expression, Block)>),
    Return(Expression),
}

enum Expression {
    Operand(Operand),
    /// `redis.call`
    Call {
        args: Vec<Operand>,
        line: usize,
    },
    /// `tonumber`
    Number(Box<Self>),
    Not(Box<Self>),
    And(Box<[Self; 2]>),
    Or(Box<[Self; 2]>),
    Equal(Box<[Self; 2]>),
}

enum Operand {
    Constant(Value<'static>),
    /// `KEYS[...]`, counted from 0.
    Key(usize),
    /// `ARGV[...]`
    Argument(usize),
    Local(usize),
}

/// The most arguments of a command.
const ARGS_MAX: usize = 8;
/// The most local variables at a time.
const LOCALS_MAX: usize = 16;
