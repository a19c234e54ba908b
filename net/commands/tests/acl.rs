//! ACL users and rules. Listings and messages match redis-server 7.0.15, with individual commands sorted by name.

use fulmar_commands::acl::{Denied, Password, Users};
use fulmar_commands::table::lookup;

/// The user's ACL line after applying `rules`, or the error.
fn line(rules: &str) -> String {
    let mut users = Users::default();
    let rules: Vec<&[u8]> = rules.split('|').map(str::as_bytes).collect();
    match users.set(b"u", &rules) {
        Ok(()) => {
            let line = users.get(b"u").expect("it was made").line();
            let line = String::from_utf8(line).expect("ASCII");
            line.trim_start_matches("user u ").to_owned()
        }
        Err(error) => error.to_string(),
    }
}

#[test]
fn rules_are_told_in_redis_words() {
    for (rules, expected) in [
        ("", "off resetchannels -@all"),
        ("on|nopass|~*|&*|+@all", "on nopass ~* &* +@all"),
        ("on|allkeys|allchannels|allcommands|off", "off ~* &* +@all"),
        (
            "~x*|%R~y|%RW~zz|%W~w|&c*",
            "off ~x* %R~y ~zz %W~w resetchannels &c* -@all",
        ),
        ("%R~a|%w~a", "off ~a resetchannels -@all"),
        (
            "+get|-set|+@read|-@dangerous",
            "off resetchannels -@all +@read -keys -sort_ro",
        ),
        ("+@all|-@list|-hset", "off resetchannels +@all -@list -hset"),
        (
            "+@read|+@string|-set|+set",
            "off resetchannels -@all +@read +@string",
        ),
        ("+select", "off resetchannels -@all +select"),
        (
            "(+set ~q)|(+get|~a)",
            "off resetchannels -@all (~q resetchannels -@all +set) (~a resetchannels -@all +get)",
        ),
        (
            "()|clearselectors|on|reset",
            "off sanitize-payload resetchannels -@all",
        ),
        ("+hotkeys", "off resetchannels -@all +hotkeys"),
        ("+latency", "off resetchannels -@all +latency"),
        (
            "+latency|-hotkeys",
            "off resetchannels -@all +latency -hotkeys",
        ),
    ] {
        assert_eq!(line(rules), expected, "{rules}");
    }
}

#[test]
fn what_is_no_rule_is_refused() {
    for (rules, expected) in [
        (
            "+nosuch",
            "ERR Error in ACL SETUSER modifier '+nosuch': Unknown command or category name in ACL",
        ),
        (
            "foo",
            "ERR Error in ACL SETUSER modifier 'foo': Syntax error",
        ),
        (
            "%~x",
            "ERR Error in ACL SETUSER modifier '%~x': Syntax error",
        ),
        (
            "~a b",
            "ERR Error in ACL SETUSER modifier '~a b': Syntax error",
        ),
        (
            "(on)",
            "ERR Error in ACL SETUSER modifier '(on)': Syntax error",
        ),
        (
            "(+get|~x",
            "ERR Unmatched parenthesis in acl selector starting at '(+get'.",
        ),
        (
            "<x",
            "ERR Error in ACL SETUSER modifier '<x': The password you are trying to remove from the user does not exist",
        ),
        (
            "#xx",
            "ERR Error in ACL SETUSER modifier '#xx': The password hash must be exactly 64 characters and contain only \
             lowercase hexadecimal characters",
        ),
        (
            "~*|~b",
            "ERR Error in ACL SETUSER modifier '~b': Adding a pattern after the * pattern (or the 'allkeys' flag) is \
             not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns",
        ),
    ] {
        assert_eq!(line(rules), expected, "{rules}");
    }
    let mut users = Users::default();
    assert!(users.set(b"a b", &[]).is_err());
    assert!(users.set(b"u", &[b"on", b"foo"]).is_err());
    assert!(users.get(b"u").is_none(), "all rules or none");
}

#[test]
fn passwords_open_what_is_on() {
    let mut users = Users::default();
    users.set(b"u", &[b">one", b">two"]).expect("rules");
    assert!(users.authenticate(b"u", b"one").is_none(), "off");
    users.set(b"u", &[b"on", b"<two"]).expect("rules");
    assert!(users.authenticate(b"u", b"one").is_some());
    assert!(users.authenticate(b"u", b"two").is_none());
    assert!(users.authenticate(b"v", b"one").is_none());
    assert!(users.authenticate(b"default", b"any").is_some());
    let password = Password::new(b"pw");
    assert_eq!(
        password.hash(),
        "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4"
    );
    assert!(password.is(b"pw") && !password.is(b"PW"));
    users.set_default_password(Some(password));
    assert!(!users.default_user().is_open());
    assert!(!users.delete(b"default"));
}

#[test]
fn a_command_needs_the_right_to_it_and_to_its_keys() {
    let mut users = Users::default();
    let rules = "+@all -config|set ~a* %R~r* %W~w* &c* (+get ~s)";
    let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
    users.set(b"u", &rules).expect("rules");
    users
        .set(b"first", &[b"+select|0", b"+config|get"])
        .expect("rules");
    let check = |name: &[u8], command: &str| {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let spec = lookup(&args).expect(command);
        users.get(name).expect("a user").check(spec, &args)
    };
    for (command, expected) in [
        ("GET a1", Ok(())),
        ("GET r1", Ok(())),
        ("GET w1", Err(Denied::Key(1))),
        ("GET s", Ok(())),
        ("SET s 1", Err(Denied::Key(1))),
        ("SET w1 1", Ok(())),
        ("SET w1 1 GET", Err(Denied::Key(1))),
        ("SET r1 1", Err(Denied::Key(1))),
        ("MSET a 1 w 2 r 3", Err(Denied::Key(5))),
        ("EXISTS w1 r1", Ok(())),
        ("CONFIG SET a b", Err(Denied::Command)),
        ("CONFIG GET a", Ok(())),
        ("PING", Ok(())),
        ("PUBLISH c1 x", Ok(())),
        ("SUBSCRIBE c1 x", Err(Denied::Channel(2))),
        ("UNSUBSCRIBE x", Ok(())),
        ("PSUBSCRIBE c*", Ok(())),
        ("PSUBSCRIBE c1*", Err(Denied::Channel(1))),
    ] {
        assert_eq!(check(b"u", command), expected, "{command}");
    }
    assert_eq!(check(b"first", "SELECT 0"), Ok(()));
    assert_eq!(check(b"first", "SELECT 1"), Err(Denied::Command));
    assert_eq!(check(b"first", "CONFIG GET x"), Ok(()));
    assert_eq!(check(b"first", "AUTH x"), Ok(()), "always");
    assert!(users.default_user().may_do_everything());
    assert!(!users.get(b"u").expect("it").may_do_everything());
}

#[test]
fn any_pattern_reaches_other_nodes_and_files_unchanged() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..300 {
        let text: Vec<u8> = (0..rng.usize(1..5))
            .map(|_| *rng.choice(b"()'\"\\*x\xff").unwrap())
            .collect();
        let (root, quoted) = ([b"~", &*text].concat(), text.escape_ascii());
        let selector = format!(r#"("~{quoted}" "&{quoted}" "+select|{quoted}" +del)"#);
        let (mut users, mut other, mut loaded) = <(Users, Users, Users)>::default();
        users.set(b"u", &[&root, selector.as_bytes()]).unwrap();
        other.adopt(
            &users.shared_line(b"u", None, false).unwrap(),
            Default::default(),
        );
        loaded.load(&users.to_file()).unwrap();
        assert_eq!((&other, &loaded), (&users, &users), "{selector}");
    }
}

#[test]
fn a_file_is_read_whole_or_not_at_all() {
    let mut users = Users::default();
    users.set(b"old", &[b"on"]).expect("rules");
    users.set(b"ann", &[b"on"]).expect("rules");
    let before = users.clone();
    let errors = users
        .load(b"user ann +nosuch bogus\nann on\n\nuser ann\n")
        .expect_err("wrong");
    let told: Vec<(usize, &str)> = errors.iter().map(|one| (one.line, &*one.text)).collect();
    let expected = [
        (
            1,
            "Error in applying operation '+nosuch': Unknown command or category name in ACL",
        ),
        (1, "Syntax error"),
        (2, "should start with user keyword followed by the username"),
        (4, "Duplicate user 'ann' found"),
    ];
    assert_eq!(told, expected);
    assert_eq!(users, before);
    users
        .load(b"\xef\xbb\xbfuser ann on >pw ~* +@all\r\n\r\n# a comment\r\nuser bob (+get ~a) ( ~b )\r\n")
        .expect("fine");
    let again = users.to_file();
    let mut read = Users::default();
    read.load(&again).expect("its own file");
    assert_eq!(read.to_file(), again);
    assert!(users.get(b"old").is_none());
    let same = |name: &[u8]| {
        before
            .get(name)
            .zip(users.get(name))
            .is_some_and(|(a, b)| a.is_same(b))
    };
    assert!(same(b"ann") && same(b"default"), "connections stay");
    let utf16 = users.load(b"\xff\xfeu\0s\0").expect_err("no text");
    assert!(utf16[0].text.contains("UTF-16"));
}
