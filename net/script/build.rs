//! Makes Lua hash whole strings, as Redis does. Stock Lua samples 32 bytes, so many long strings that differ only
//! elsewhere take quadratic time.
//!
//! This compiles Lua's `lstring.c` with one change. Its symbols are always linked, so those of `mlua-sys` are not.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

/// The distance between the bytes that `luaS_newlstr` hashes.
const STEP: &str = "(l>>5)+1";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    let folder = PathBuf::from(env::var("OUT_DIR")?);
    let flags = env::var("CFLAGS").unwrap_or_default();

    // `lua-src` does not expose its source, but with -E its "objects" are the preprocessed files.
    set_flags(&format!("{flags} -E"));
    let preprocessed = lua_src::Build::new()
        .out_dir(&folder)
        .try_build(lua_src::Lua51)?;
    set_flags(&flags);
    let mut paths = fs::read_dir(preprocessed.lib_dir())?
        .flatten()
        .map(|entry| entry.path());
    let path = paths.find(|path| path.to_string_lossy().ends_with("lstring.o"));
    let source = fs::read_to_string(path.ok_or("lua-src has no lstring.c")?)?;
    if source.matches(STEP).count() != 1 {
        return Err("the hash in Lua's lstring.c has changed".into());
    }

    let patched = folder.join("lstring.i");
    fs::write(&patched, source.replace(STEP, "1"))?;
    let mut build = cc::Build::new();
    build
        .file(patched)
        .warnings(false)
        .link_lib_modifier("+whole-archive");
    Ok(build.try_compile("lua_strings")?)
}

fn set_flags(flags: &str) {
    // SAFETY: no other thread is running.
    unsafe { env::set_var("CFLAGS", flags) };
}
