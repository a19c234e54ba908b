//! Makes Lua hash whole strings, as Redis does. Stock Lua samples 32 bytes, so many long strings that differ only
//! elsewhere take quadratic time.
//!
//! This compiles Lua's core with that change, and as one unit, so that its files inline each other's functions. Its symbols are always linked, so those of `mlua-sys` are not.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

/// The distance between the bytes that `luaS_newlstr` hashes.
const STEP: &str = "(l>>5)+1";

/// Its files but `lstring.c`.
const CORE: &str =
    "api code debug do dump func gc lex mem object opcodes parser state table tm undump vm zio";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    let folder = PathBuf::from(env::var("OUT_DIR")?);
    let flags = env::var("CFLAGS").unwrap_or_default();

    // `lua-src` does not expose its source, but with -E its "objects" are the preprocessed files, which begin with their paths.
    set_flags(&format!("{flags} -E"));
    let preprocessed = lua_src::Build::new()
        .out_dir(&folder)
        .try_build(lua_src::Lua51)?;
    set_flags(&flags);
    let mut paths = fs::read_dir(preprocessed.lib_dir())?
        .flatten()
        .map(|entry| entry.path());
    let path = paths.find(|path| path.to_string_lossy().ends_with("lstring.o"));
    let text = fs::read_to_string(path.ok_or("lua-src has no lstring.c")?)?;
    let path = PathBuf::from(
        text.split('"')
            .nth(1)
            .ok_or("the C preprocessor names no file")?,
    );
    let source = fs::read_to_string(&path)?;
    if source.matches(STEP).count() != 1 {
        return Err("the hash in Lua's lstring.c has changed".into());
    }

    let others: Vec<_> = CORE
        .split(' ')
        .map(|name| format!("#include \"l{name}.c\"\n"))
        .collect();
    let unit = folder.join("core.c");
    // Lua's macro `getline` must follow the function of that name.
    fs::write(
        &unit,
        source.replace(STEP, "1") + "#include <stdio.h>\n" + &others.concat(),
    )?;
    let mut build = cc::Build::new();
    if cfg!(debug_assertions) {
        build.define("LUA_USE_APICHECK", None);
    }
    build
        .file(unit)
        .includes(path.parent())
        .define("LUA_USE_LINUX", None)
        .flag_if_supported("-fno-semantic-interposition")
        .warnings(false)
        .link_lib_modifier("+whole-archive");
    Ok(build.try_compile("lua_core")?)
}

fn set_flags(flags: &str) {
    // SAFETY: no other thread is running.
    unsafe { env::set_var("CFLAGS", flags) };
}
