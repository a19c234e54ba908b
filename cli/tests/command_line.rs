//! The binaries' informational output, and `fulmar ping`, which needs no Fulmar server.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output};
use std::thread;

use tempfile::tempdir;

fn run(command: &mut Command) -> Output {
    command.output().expect("the binary is there")
}

fn fulmar(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_fulmar"));
    for name in ["FULMAR_CONFIG", "FULMAR_BIND", "FULMAR_PORT"] {
        command.env_remove(name);
    }
    command.args(arguments);
    command
}

fn loadgen(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.args(arguments);
    command
}

/// Answers every command of one client with PONG.
fn answer_one_client(listener: &TcpListener) {
    let (mut client, _) = listener.accept().expect("a client");
    let mut bytes = [0; 4_096];
    while let Ok(count @ 1..) = client.read(&mut bytes) {
        // Each command contains exactly one asterisk, at its start.
        for _ in bytes[..count].iter().filter(|&&byte| byte == b'*') {
            client.write_all(b"+PONG\r\n").expect("it listens");
        }
    }
}

#[test]
fn ping_asks_the_server_that_the_environment_describes() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let directory = tempdir().expect("a directory");
    let file = directory.path().join("fulmar.toml");
    std::fs::write(&file, format!("port = {port}\n")).expect("written");
    let server = thread::spawn(move || (0..3).for_each(|_| answer_one_client(&listener)));
    let node = format!("127.0.0.1:{port}");
    for command in [
        // With `--node`, the local server's configuration is ignored.
        fulmar(&["ping", "--node", &node]).env("FULMAR_CONFIG", "/no/such/file"),
        fulmar(&["ping"])
            .env("FULMAR_BIND", "0.0.0.0")
            .env("FULMAR_PORT", port.to_string()),
        fulmar(&["ping"]).env("FULMAR_CONFIG", &file),
    ] {
        let output = run(command);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(output.stdout, b"PONG\n");
    }
    server.join().expect("it answered all");
    // The port is closed now.
    let output = run(&mut fulmar(&["ping", "--node", &node]));
    assert_eq!(output.status.code(), Some(3));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.starts_with(&format!("fulmar: {node}: ")), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
}

#[test]
fn a_variable_turns_off_a_switch_of_the_file() {
    let directory = tempdir().expect("a directory");
    let file = directory.path().join("fulmar.toml");
    std::fs::write(&file, "no_tcp = true\nvote_only = true\n").expect("written");
    let error_with = |value| {
        let mut command = fulmar(&["serve"]);
        let command = (command.env("FULMAR_CONFIG", &file)).env("FULMAR_NO_TCP", value);
        String::from_utf8(run(command).stderr).expect("text")
    };
    // Each of the two is an error by itself, and the first is reported.
    assert!(error_with("true").contains("tcp"));
    assert!(error_with("false").contains("vote"));
}

#[test]
fn shells_learn_all_commands_and_flags() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let output = run(&mut fulmar(&["completions", shell]));
        let script = String::from_utf8(output.stdout).expect("text");
        for word in ["max-memory", "rebalance", "completions"] {
            assert!(script.contains(word), "{shell}: {word}");
        }
        let output = run(&mut loadgen(&["--completions", shell]));
        let script = String::from_utf8(output.stdout).expect("text");
        assert!(script.contains("pipeline"), "{shell}");
    }
}

#[test]
fn invalid_arguments_have_their_own_exit_code() {
    let plan = "plan --data 1TB --rps 1k --value-size 1KiB";
    for (line, code) in [
        ("cluster rebalance --limit 0".to_owned(), 2),
        (format!("{plan} --write-share 2"), 2),
        (format!("{plan} --compression-ratio 0.5"), 2),
        (format!("{plan} --layout whole"), 1),
    ] {
        let output = run(&mut fulmar(&Vec::from_iter(line.split(' '))));
        assert_eq!(output.status.code(), Some(code), "{line}");
    }
}

#[test]
fn every_command_has_a_manual_page() {
    let directory = tempdir().expect("a directory");
    let pages = directory.path().join("share/man1");
    let place = pages.to_str().expect("text");
    assert!(run(&mut fulmar(&["man", place])).status.success());
    assert!(run(&mut loadgen(&["--man", place])).status.success());
    for (page, word) in [
        ("fulmar.1", "ping"),
        ("fulmar-serve.1", "FULMAR_MAX_MEMORY"),
        ("fulmar-cluster-status.1", "json"),
        ("fulmar-plan.1", "plan"),
        ("loadgen.1", "pipeline"),
    ] {
        let text = std::fs::read_to_string(pages.join(page)).expect(page);
        assert!(text.contains(word), "{page}");
    }
}

#[test]
fn pages_that_cannot_be_written_are_one_line_and_an_exit_code() {
    let directory = tempdir().expect("a directory");
    let file = directory.path().join("file");
    std::fs::write(&file, "").expect("written");
    let place = file.to_str().expect("text");
    for command in [
        &mut fulmar(&["man", place]),
        &mut loadgen(&["--man", place]),
    ] {
        let output = run(command);
        assert_eq!(output.status.code(), Some(1));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("cannot write manual pages"), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
    }
}

#[test]
fn a_plan_names_all_flags_that_it_assumes() {
    let words = "plan --data 1GB --rps 1000 --value-size 1kB --layout whole --replicas 2";
    let output = run(&mut fulmar(&Vec::from_iter(words.split(' '))));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("--layout whole --replicas 2\n"), "{text}");
    assert!(!text.contains("leads only"), "{text}");
}
