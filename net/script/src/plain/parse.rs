//! Parses plain scripts.

use arrayvec::ArrayVec;

use super::{ARGS_MAX, Block, Expression, LOCALS_MAX, Operand, Program, Statement, Value};
use crate::tokens::{Token, tokens};

/// In longer scripts Lua takes only a small part of the time.
const TOKENS_MAX: usize = 200;

/// The global variables, which a plain script may not redefine.
const GLOBALS: [&[u8]; 4] = [b"redis", b"tonumber", b"KEYS", b"ARGV"];

impl Program {
    /// `None` if Lua is needed.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let tokens = tokens(text, TOKENS_MAX)?;
        let mut parser = Parser {
            text,
            tokens: &tokens,
            locals: ArrayVec::new(),
        };
        let program = parser.block()?;
        parser.tokens.is_empty().then_some(Self(program))
    }
}

struct Parser<'t, 'a> {
    text: &'a [u8],
    /// The remaining tokens.
    tokens: &'t [Token<'a>],
    /// The names of the local variables that are visible here.
    locals: ArrayVec<&'a [u8], LOCALS_MAX>,
}

impl<'a> Parser<'_, 'a> {
    fn next(&mut self) -> Option<Token<'a>> {
        let (&first, rest) = self.tokens.split_first()?;
        self.tokens = rest;
        Some(first)
    }

    /// Consumes these tokens if they are next, and returns whether they were.
    fn consume(&mut self, wanted: &[Token<'_>]) -> bool {
        let are_next = self.tokens.starts_with(wanted);
        if are_next {
            self.tokens = &self.tokens[wanted.len()..];
        }
        are_next
    }

    fn consume_word(&mut self, word: &[u8]) -> bool {
        self.consume(&[Token::Word(word)])
    }

    fn consume_sign(&mut self, sign: u8) -> bool {
        self.consume(&[Token::Sign(sign)])
    }

    /// Parses the statements up to the word that ends their block.
    fn block(&mut self) -> Option<Block> {
        let (mut block, locals_count) = (Vec::new(), self.locals.len());
        while let Some(Token::Word(word)) = self.tokens.first()
            && !matches!(*word, b"end" | b"else" | b"elseif")
        {
            block.push(self.statement()?);
            self.consume_sign(b';');
        }
        self.locals.truncate(locals_count);
        Some(block)
    }

    fn statement(&mut self) -> Option<Statement> {
        if self.consume_word(b"local") {
            let Some(Token::Word(name)) = self.next() else {
                return None;
            };
            if GLOBALS.contains(&name) || !self.consume_sign(b'=') {
                return None;
            }
            let value = self.expression()?;
            self.locals.try_push(name).ok()?;
            return Some(Statement::Local(value));
        }
        if self.consume_word(b"return") {
            let is_empty = match self.tokens.first() {
                None | Some(Token::Sign(b';')) => true,
                Some(Token::Word(word)) => matches!(*word, b"end" | b"else" | b"elseif"),
                _ => false,
            };
            return Some(Statement::Return(match is_empty {
                true => constant(Value::Nil),
                false => self.expression()?,
            }));
        }
        if self.consume_word(b"if") {
            return self.arms().map(Statement::If);
        }
        self.call().map(Statement::Call)
    }

    /// Parses the conditions and blocks after `if`.
    fn arms(&mut self) -> Option<Vec<(Expression, Block)>> {
        let mut arms = Vec::new();
        loop {
            let condition = self.expression()?;
            if !self.consume_word(b"then") {
                return None;
            }
            arms.push((condition, self.block()?));
            if !self.consume_word(b"elseif") {
                break;
            }
        }
        if self.consume_word(b"else") {
            let always = constant(Value::Boolean(true));
            arms.push((always, self.block()?));
        }
        self.consume_word(b"end").then_some(arms)
    }

    fn expression(&mut self) -> Option<Expression> {
        let mut left = self.conjunction()?;
        while self.consume_word(b"or") {
            left = Expression::Or(Box::new([left, self.conjunction()?]));
        }
        Some(left)
    }

    fn conjunction(&mut self) -> Option<Expression> {
        let mut left = self.comparison()?;
        while self.consume_word(b"and") {
            left = Expression::And(Box::new([left, self.comparison()?]));
        }
        Some(left)
    }

    fn comparison(&mut self) -> Option<Expression> {
        let mut left = self.unary()?;
        loop {
            let is_equal = self.consume(&[Token::Sign(b'='), Token::Sign(b'=')]);
            if !is_equal && !self.consume(&[Token::Sign(b'~'), Token::Sign(b'=')]) {
                return Some(left);
            }
            left = Expression::Equal(Box::new([left, self.unary()?]));
            if !is_equal {
                left = Expression::Not(Box::new(left));
            }
        }
    }

    fn unary(&mut self) -> Option<Expression> {
        if self.consume_word(b"not") {
            return Some(Expression::Not(Box::new(self.unary()?)));
        }
        if self.consume(&[Token::Word(b"tonumber"), Token::Sign(b'(')]) {
            let number = Expression::Number(Box::new(self.expression()?));
            return self.consume_sign(b')').then_some(number);
        }
        if self.consume_sign(b'(') {
            let inner = self.expression()?;
            return self.consume_sign(b')').then_some(inner);
        }
        match self.tokens.first()? {
            Token::Word(b"redis") => self.call(),
            _ => self.operand().map(Expression::Operand),
        }
    }

    fn call(&mut self) -> Option<Expression> {
        let start = [Token::Word(b"redis"), Token::Sign(b'.')];
        if !self.consume(&start) {
            return None;
        }
        let Some(Token::Word(name @ b"call")) = self.next() else {
            return None;
        };
        let mut args = Vec::new();
        let mut is_next = self.consume_sign(b'(');
        while is_next {
            args.push(match self.operand()? {
                Operand::Constant(value) => {
                    let text = value
                        .number_text()
                        .map(|text| Value::Owned(text.as_bytes().into()));
                    Operand::Constant(text.unwrap_or(value))
                }
                operand => operand,
            });
            is_next = self.consume_sign(b',');
        }
        let line = self.line_of(name);
        let is_whole = self.consume_sign(b')') && args.len() <= ARGS_MAX;
        is_whole.then_some(Expression::Call { args, line })
    }

    fn operand(&mut self) -> Option<Operand> {
        let value = match self.next()? {
            Token::Text(text) => Value::Owned(text.into()),
            Token::Word(b"nil") => Value::Nil,
            Token::Word(b"true") => Value::Boolean(true),
            Token::Word(b"false") => Value::Boolean(false),
            Token::Word(b"KEYS") => return self.index().map(Operand::Key),
            Token::Word(b"ARGV") => return self.index().map(Operand::Argument),
            Token::Word(word) if word[0].is_ascii_digit() => Value::Number(number(word)?.into()),
            Token::Word(word) => {
                let place = self.locals.iter().rposition(|name| *name == word);
                return place.map(Operand::Local);
            }
            Token::Sign(b'-') => match self.next()? {
                // Lua has a negative zero, which is not supported here.
                Token::Word(word) => Value::Number(-f64::from(number(word).filter(|&n| n > 0)?)),
                _ => return None,
            },
            Token::Sign(_) => return None,
        };
        Some(Operand::Constant(value))
    }

    /// Parses an index such as `[1]`, and returns it counted from 0.
    fn index(&mut self) -> Option<usize> {
        let (true, Some(Token::Word(word))) = (self.consume_sign(b'['), self.next()) else {
            return None;
        };
        let index = usize::try_from(number(word)?).ok()?.checked_sub(1);
        index.filter(|_| self.consume_sign(b']'))
    }

    /// The line number of a word, as Lua counts lines.
    fn line_of(&self, word: &[u8]) -> usize {
        let offset = word.as_ptr().addr() - self.text.as_ptr().addr();
        let mut line = 1;
        let mut rest = &self.text[..offset];
        while let Some(end) = rest.iter().position(|byte| b"\r\n".contains(byte)) {
            // `\r\n` and `\n\r` are one line break.
            let is_pair = rest
                .get(end + 1)
                .is_some_and(|&next| next != rest[end] && b"\r\n".contains(&next));
            rest = &rest[end + 1 + usize::from(is_pair)..];
            line += 1;
        }
        line
    }
}

fn constant(value: Value<'static>) -> Expression {
    Expression::Operand(Operand::Constant(value))
}

/// A whole number in decimal digits.
fn number(word: &[u8]) -> Option<u32> {
    str::from_utf8(word).ok()?.parse().ok()
}
