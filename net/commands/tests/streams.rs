//! Replies about streams for which no release of Redis is a reference.

use crate::store::Store;

#[test]
fn a_lag_is_never_negative() {
    let mut store = Store::new(16 << 20);
    let mut run = |line: &str| store.run(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    for id in 1..=10 {
        run(&format!("XADD s {id} f v"));
    }
    run("XGROUP CREATE s g 0");
    run("XREADGROUP GROUP g c STREAMS s >");
    run("XTRIM s MAXLEN 2");
    assert!(run("XINFO GROUPS s").ends_with(b"lag\r\n:0\r\n"));
    assert_eq!(run("XSETID s 10 ENTRIESADDED 2"), b"+OK\r\n");
    assert!(run("XINFO GROUPS s").ends_with(b"lag\r\n$-1\r\n"));
}
