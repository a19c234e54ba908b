//! Runs a plain script.

use arrayvec::ArrayVec;
use fulmar_protocol::{CommandError, ReplySink};

use super::value::Reply;
use super::{ARGS_MAX, Block, Expression, LOCALS_MAX, Operand, Program, Statement, Value};
use crate::answer::{BYTES_MAX, too_long};
use crate::failure::{failed_at, out_of_memory};
use crate::host::{Host, Script};
use crate::libraries::NOT_TEXT;
use crate::lua::Lua;

impl Program {
    /// Runs the script, and replies with its result. The local variables except for the newest may use as much
    /// memory as a script in Lua.
    ///
    /// # Errors
    /// If a command fails, the local variables need too much memory, or the reply would be too long.
    pub(crate) fn run(
        &self,
        script: &Script<'_>,
        may_write: bool,
        lua: &Lua,
        host: &mut dyn Host,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let mut run = Run {
            script,
            may_write,
            lua,
            host,
            locals: ArrayVec::new(),
        };
        let value = run.block(&self.0).map_err(|failure| *failure)?;
        let value = value.unwrap_or_default();
        if value.size() > BYTES_MAX {
            return Err(too_long());
        }
        value.answer(reply);
        Ok(())
    }
}

/// Boxed, to keep each `Result` small.
type Failure = Box<CommandError>;

struct Run<'r, 'h> {
    script: &'r Script<'r>,
    may_write: bool,
    lua: &'h Lua,
    host: &'h mut dyn Host,
    locals: ArrayVec<Value<'r>, LOCALS_MAX>,
}

impl<'r> Run<'r, '_> {
    /// Runs a block. Returns the script's result if the block has a `return` that is reached.
    fn block(&mut self, block: &'r Block) -> Result<Option<Value<'r>>, Failure> {
        let locals_count = self.locals.len();
        for statement in block {
            match statement {
                Statement::Local(value) => {
                    let value = self.value(value)?;
                    let bytes: usize = self.locals.iter().map(Value::size).sum();
                    if bytes > self.lua.state().heap.script_bytes_max {
                        return Err(out_of_memory(self.script.digest).into());
                    }
                    self.locals.push(value);
                }
                Statement::Call(call) => {
                    self.value(call)?;
                }
                Statement::Return(value) => return self.value(value).map(Some),
                Statement::If(arms) => {
                    for (condition, block) in arms {
                        if self.value(condition)?.is_true() {
                            if let Some(value) = self.block(block)? {
                                return Ok(Some(value));
                            }
                            break;
                        }
                    }
                }
            }
        }
        self.locals.truncate(locals_count);
        Ok(None)
    }

    fn value(&mut self, expression: &'r Expression) -> Result<Value<'r>, Failure> {
        Ok(match expression {
            Expression::Operand(operand) => self.operand(operand),
            Expression::Call { args, line } => self.call(args, *line)?,
            Expression::Number(inner) => self
                .value(inner)?
                .to_number(self.lua)
                .map_or(Value::Nil, Value::Number),
            Expression::Not(inner) => Value::Boolean(!self.value(inner)?.is_true()),
            Expression::And(both) => match self.value(&both[0])? {
                left if left.is_true() => self.value(&both[1])?,
                left => left,
            },
            Expression::Or(both) => match self.value(&both[0])? {
                left if left.is_true() => left,
                _ => self.value(&both[1])?,
            },
            Expression::Equal(both) => {
                let left = self.value(&both[0])?;
                Value::Boolean(left.is_equal(&self.value(&both[1])?))
            }
        })
    }

    fn operand(&self, operand: &'r Operand) -> Value<'r> {
        let input = |all: &'r [&'r [u8]], index: usize| {
            all.get(index).map_or(Value::Nil, |text| Value::Text(text))
        };
        match operand {
            Operand::Constant(value) => value.clone(),
            Operand::Key(index) => input(self.script.keys, *index),
            Operand::Argument(index) => input(self.script.args, *index),
            Operand::Local(place) => self.locals[*place].clone(),
        }
    }

    /// Executes a command.
    fn call(&mut self, args: &'r [Operand], line: usize) -> Result<Value<'r>, Failure> {
        // Numbers are converted to text first, since `texts` borrows that.
        let numbers = args.iter().filter_map(|arg| match arg {
            Operand::Local(place) => self.locals[*place].number_text(),
            _ => None,
        });
        let numbers: Vec<String> = numbers.collect();
        let mut numbers = numbers.iter();
        let mut texts = [&[][..]; ARGS_MAX];
        let mut are_texts = true;
        for (text, arg) in texts.iter_mut().zip(args) {
            let found = match arg {
                Operand::Constant(value) => value.text(),
                Operand::Key(index) => self.script.keys.get(*index).copied(),
                Operand::Argument(index) => self.script.args.get(*index).copied(),
                Operand::Local(place) => match &self.locals[*place] {
                    Value::Number(_) => numbers.next().map(String::as_bytes),
                    value => value.text(),
                },
            };
            are_texts &= found.is_some();
            *text = found.unwrap_or_default();
        }
        let mut reply = Reply::default();
        match are_texts {
            true => {
                let args = &texts[..args.len()];
                self.host.call(args, self.may_write, &mut reply);
            }
            false => reply.error(&CommandError::script(NOT_TEXT)),
        }
        match reply.finish() {
            Value::Error(error) => {
                let mut text = Vec::new();
                error.write_to(&mut text);
                Err(failed_at(text, self.script.digest, line).into())
            }
            value => Ok(value),
        }
    }
}
