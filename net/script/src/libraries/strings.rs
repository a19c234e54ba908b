//! Replacements for functions of the `string` library whose time Lua does not bound.

use std::ffi::c_int;
use std::ops::Range;

use memchr::{memchr, memmem};

use super::pattern::{Capture, Matcher};
use super::{NONE, ONE, add, with_bounded_texts};
use crate::lua::{Buffer, End, Item, Raised, Returned, Stack, before_zero, upvalue};

/// A pattern without these bytes is plain text.
const SPECIAL: &[u8] = b"^$*+?.([%-";
/// The work of a match at one offset, beside that of its items.
const OFFSET_WORK: usize = 5;

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    add(
        stack,
        library,
        &[
            ("char", with_bounded_texts),
            ("find", find),
            ("format", with_bounded_texts),
            ("gfind", all_matches),
            ("gmatch", all_matches),
            ("gsub", substitute),
            ("match", first_match),
            ("rep", repeat),
        ],
    );
}

fn repeat(stack: &mut Stack<'_>) -> Returned {
    let text = stack.text(1)?;
    let length = text.len() * usize::try_from(stack.int(2)?).unwrap_or(0);
    let mut out = Buffer::new(stack);
    out.reserve(stack, length)?;
    // Short texts are copied some kilobytes at a time.
    let piece = text.repeat((length.min(4_096) / text.len().max(1)).max(1));
    while let left @ 1.. = length - out.bytes().len() {
        out.add(stack, &piece[..left.min(piece.len())])?;
    }
    out.push(stack);
    ONE
}

// --- searching ---

fn find(stack: &mut Stack<'_>) -> Returned {
    let (text, pattern, from) = search_arguments(stack)?;
    let mut matcher = Matcher::new(text);
    let is_special = |byte| SPECIAL.contains(byte);
    let found = if stack.is_true(4) || !before_zero(pattern).iter().any(is_special) {
        stack.spend(pattern.len() + (text.len() - from) / 16)?;
        let offset = memmem::find(&text[from..], pattern);
        offset.map(|offset| from + offset..from + offset + pattern.len())
    } else {
        search(stack, &mut matcher, from, split_anchor(pattern))?
    };
    let Some(found) = found else {
        stack.push_nil();
        return ONE;
    };
    stack.push_count(found.start + 1);
    stack.push_count(found.end);
    Ok(End::Values(2 + push_captures(stack, &matcher, None)?))
}

fn first_match(stack: &mut Stack<'_>) -> Returned {
    let (text, pattern, from) = search_arguments(stack)?;
    let mut matcher = Matcher::new(text);
    let Some(found) = search(stack, &mut matcher, from, split_anchor(pattern))? else {
        stack.push_nil();
        return ONE;
    };
    push_captures(stack, &matcher, Some(found)).map(End::Values)
}

fn all_matches(stack: &mut Stack<'_>) -> Returned {
    for at in [1, 2] {
        stack.text(at)?;
    }
    stack.push_copy(1);
    stack.push_copy(2);
    stack.push_number(0);
    stack.push_function(next_match, 3);
    ONE
}

/// Its upvalues are the text, the pattern, and the offset at which the search continues.
fn next_match(stack: &mut Stack<'_>) -> Returned {
    stack.set_top(0);
    (1..=3).for_each(|number| stack.push_copy(upvalue(number)));
    let (text, pattern) = (stack.text(1)?, before_zero(stack.text(2)?));
    let from = usize::try_from(stack.integer(3)?).unwrap_or_default();
    let mut matcher = Matcher::new(text);
    let Some(found) = search(stack, &mut matcher, from, (pattern, false))? else {
        return NONE;
    };
    stack.push_count(found.end + usize::from(found.is_empty()));
    stack.replace(upvalue(3));
    push_captures(stack, &matcher, Some(found)).map(End::Values)
}

/// The text, the pattern, and the offset at which the search starts.
fn search_arguments<'l>(stack: &mut Stack<'l>) -> Result<(&'l [u8], &'l [u8], usize), Raised> {
    let (text, pattern) = (stack.text(1)?, stack.text(2)?);
    let position = stack.optional(3, Stack::integer)?.unwrap_or(1);
    let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    let from = match position < 0 {
        true => text.len().saturating_sub(distance),
        false => distance.saturating_sub(1).min(text.len()),
    };
    Ok((text, pattern, from))
}

/// The pattern without a leading `^`, and whether it had one. In Lua 5.1 it ends at a zero byte.
fn split_anchor(pattern: &[u8]) -> (&[u8], bool) {
    match before_zero(pattern) {
        [b'^', rest @ ..] => (rest, true),
        pattern => (pattern, false),
    }
}

/// The first match from an offset on.
fn search(
    stack: &Stack<'_>,
    matcher: &mut Matcher<'_>,
    from: usize,
    (pattern, is_anchored): (&[u8], bool),
) -> Result<Option<Range<usize>>, Raised> {
    let last = if is_anchored {
        from
    } else {
        matcher.text.len()
    };
    for start in from..last + 1 {
        stack.spend(OFFSET_WORK)?;
        if let Some(end) = matcher.match_at(stack, start, pattern)? {
            return Ok(Some(start..end));
        }
    }
    Ok(None)
}

// --- captures ---

/// Pushes the captures of the last match or, if there are none, the `whole` match. Returns their number.
fn push_captures(
    stack: &mut Stack<'_>,
    matcher: &Matcher<'_>,
    whole: Option<Range<usize>>,
) -> Result<c_int, Raised> {
    let top = stack.top();
    match (matcher.captures(), whole) {
        ([], Some(whole)) => push_capture(stack, matcher, text_capture(whole))?,
        (captures, _) => {
            for &capture in captures {
                if !stack.has_room() {
                    return Err("stack overflow (too many captures)".into());
                }
                push_capture(stack, matcher, capture)?;
            }
        }
    }
    Ok(stack.top() - top)
}

fn push_capture(
    stack: &mut Stack<'_>,
    matcher: &Matcher<'_>,
    capture: Capture,
) -> Result<(), Raised> {
    match capture {
        Capture::Text { start, end } => {
            stack.spend(end - start)?;
            stack.push_text(&matcher.text[start..end]);
        }
        Capture::Position(at) => stack.push_count(at + 1),
        Capture::Open { .. } => return Err("unfinished capture".into()),
    }
    Ok(())
}

fn text_capture(Range { start, end }: Range<usize>) -> Capture {
    Capture::Text { start, end }
}

/// The capture that `%0` to `%9` stand for in a replacement.
fn numbered(matcher: &Matcher<'_>, number: u8, whole: Range<usize>) -> Result<Capture, Raised> {
    match (number, matcher.captures()) {
        (0, _) | (1, []) => Ok(text_capture(whole)),
        (_, captures) => {
            let capture = captures.get(usize::from(number) - 1).copied();
            Ok(capture.ok_or("invalid capture index")?)
        }
    }
}

// --- replacing ---

fn substitute(stack: &mut Stack<'_>) -> Returned {
    let (text, (pattern, is_anchored)) = (stack.text(1)?, split_anchor(stack.text(2)?));
    let count_max = stack.optional(4, Stack::int)?.unwrap_or(c_int::MAX);
    let count_max = count_max.min(if is_anchored { 1 } else { c_int::MAX });
    let template = stack.lend_text(3);
    if template.is_none() && !matches!(stack.item(3), Item::Function | Item::Table) {
        return Err(Raised::argument(3, "string/function/table expected"));
    }
    let (mut matcher, mut out) = (Matcher::new(text), Buffer::new(stack));
    let (mut count, mut copied, mut from) = (0, 0, 0);
    while count < count_max
        && let Some(found) = search(stack, &mut matcher, from, (pattern, is_anchored))?
    {
        out.add(stack, &text[copied..found.start])?;
        (copied, from) = (found.end, found.end + usize::from(found.is_empty()));
        count += 1;
        match template {
            Some(template) => expand(stack, &matcher, found, template, &mut out)?,
            None => look_up(stack, &matcher, found, &mut out)?,
        }
    }
    out.add(stack, &text[copied..])?;
    out.push(stack);
    stack.push_number(count);
    Ok(End::Values(2))
}

/// Appends a replacement text, with captures in the place of `%0` to `%9`.
fn expand(
    stack: &mut Stack<'_>,
    matcher: &Matcher<'_>,
    whole: Range<usize>,
    mut template: &[u8],
    out: &mut Buffer<'_>,
) -> Result<(), Raised> {
    while let Some(at) = memchr(b'%', template) {
        out.add(stack, &template[..at])?;
        match template.get(at + 1).copied().unwrap_or(0) {
            digit @ b'0'..=b'9' => match numbered(matcher, digit - b'0', whole.clone())? {
                Capture::Text { start, end } => out.add(stack, &matcher.text[start..end])?,
                Capture::Position(at) => out.add(stack, (at + 1).to_string())?,
                Capture::Open { .. } => return Err("unfinished capture".into()),
            },
            byte => out.add(stack, [byte])?,
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    out.add(stack, template)
}

/// Appends what the third argument, a function or a table, has for a match.
fn look_up(
    stack: &mut Stack<'_>,
    matcher: &Matcher<'_>,
    whole: Range<usize>,
    out: &mut Buffer<'_>,
) -> Result<(), Raised> {
    let top = stack.top();
    if let Item::Function = stack.item(3) {
        stack.push_copy(3);
        let count = push_captures(stack, matcher, Some(whole.clone()))?;
        stack.call(count, Some(1), None)?;
    } else if stack.push_metatable(3) {
        stack.push_function(|_| Ok(End::Element), 0);
        stack.push_copy(3);
        push_capture(stack, matcher, numbered(matcher, 1, whole.clone())?)?;
        stack.call(2, Some(1), None)?;
    } else {
        push_capture(stack, matcher, numbered(matcher, 1, whole.clone())?)?;
        stack.look_up(3);
    }
    stack.as_text(-1);
    match stack.item(-1) {
        Item::Text(text) => out.add(stack, text)?,
        Item::Nil | Item::Boolean(false) => out.add(stack, &matcher.text[whole])?,
        _ => return Err(format!("invalid replacement value (a {})", stack.type_name(-1)).into()),
    }
    stack.set_top(top);
    Ok(())
}
