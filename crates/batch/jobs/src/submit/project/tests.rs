//! What becomes of each way to refer to an uploaded directory.

use std::process::Command;

use super::*;
use crate::{
    command::{build::build, sources::Source, spec::CommandSpec},
    submit::upload::Upload,
};

const SETUP: &str = r#"mkdir -p bin 'p 2' p/src p/build p/.venv/lib/python3/site-packages
ln -s p alias; ln -s p/src lib; ln -s ../p/tool bin/tool; cd p
mkdir .venv/bin; touch .venv/bin/python
touch .venv/pyvenv.cfg src/a build/b tool; chmod +x tool; echo build > .gitignore
echo "open('$PWD/src/a')" > fixed.py
printf 'all:\n\tsh fixed.sh; make\n' > Makefile
echo "cd $PWD" > fixed.sh; echo 'export PYTHONPATH=.' > path.sh
echo "$PWD/src" > .venv/lib/python3/site-packages/p.pth"#;

/// Uploads `%/p` for a script with one variable, and returns both as an item in `/copy` gets them.
/// `%` stands for the home directory.
fn relocate(variable: &str, script: &str) -> Result<String, String> {
    let temporary = tempfile::tempdir().unwrap();
    let home = temporary.path().canonicalize().unwrap();
    assert!(Command::new("sh").args(["-ec", SETUP]).current_dir(&home).status().unwrap().success());
    let directory = home.join("p");
    let home = home.to_str().unwrap();
    let [variable, script] = [variable, script].map(|text| text.replace('%', home));
    let (name, value) = variable.split_once('=').unwrap();
    let caller = Caller {
        directory: Some(directory.clone()),
        variables: [("HOME".into(), home.into()), (name.into(), value.into())].into(),
        ..Caller::default()
    };
    let spec = CommandSpec {
        command: vec![script.clone()],
        host: true,
        shell: true,
        upload: Some(directory.clone()),
        ..CommandSpec::default()
    };
    let (_, mut job) = build(&spec, None, &caller, [0; 5]).unwrap();
    Upload::scan(&directory, &mut job, &[], Some(&caller))
        .map_err(|failure| failure.to_string().replace(home, "%"))?;
    let relocation = read_relocation(&job);
    let value = match relocation.variables.contains(name) {
        true => relocation.apply(value, "/copy"),
        false => value.to_owned(),
    };
    Ok(format!("{value} {}", relocation.apply(&script, "/copy")).replace(home, "%"))
}

#[test]
fn paths_into_the_directory_lead_to_the_copy() {
    for (variable, script, expected) in [
        ("A=%/p/new", "x --in=%/alias/src/a", "/copy/new x --in=/copy/src/a"),
        ("A=%//p/", "x %/bin/../p/src %/p/../p", "/copy/ x /copy/src /copy"),
        ("PATH=%/p/.venv/bin:%/p/src", "x", "%/p/.venv/bin:/copy/src x"),
        ("A=%/p", "x %/p/../bin '%/p 2/a' $A/src", "/copy x %/p/../bin '%/p 2/a' $A/src"),
        ("A=%/p/build/b", "x %/p/build", "/copy/build/b x /copy/build"),
        ("OLDPWD=%/p/build", "python -I x", "/copy/build python -I x"),
        ("KUBECONFIG=%/p/build/b", "x %/p", "%/p/build/b x /copy"),
        ("A=%/p/.venv", "PYTHONPATH=a:$PYTHONPATH x", "%/p/.venv PYTHONPATH=a:$PYTHONPATH x"),
    ] {
        assert_eq!(relocate(variable, script).as_deref(), Ok(expected));
    }
}

#[test]
fn what_cannot_lead_to_the_copy_is_named() {
    for (variable, script, expected) in [
        ("PATH=/bin:%/p/build", "x", r#"$PATH leads to "%/p/build", which is not"#),
        ("PYTHONPATH=build", "x", r#"$PYTHONPATH leads to "%/p/build""#),
        ("PATH=../p/src", "x", "use its absolute path"),
        ("A=", ".venv/bin/python x", "activate it"),
        ("A=%/lib", "x", r#"$A leads to the original "%/p/src""#),
        ("PATH=%/bin", "true; tool", r#"the original "%/p/tool""#),
        ("A=", "x %/p ~/p/src/a", r#"the command leads to the original "%/p/src/a""#),
        ("TOP=%", r#"x "$TOP"/p"#, r#"the original "%/p""#),
        ("A=", "python fixed.py", r#"the script "fixed.py" leads"#),
        ("A=", "scp a backup:%/p/src", "another host"),
        ("A=", "make", r#"the script "fixed.sh" leads"#),
        ("BASH_FUNC_f=() { cat ~/p/src/a; }", "f", r#"the script "f" leads"#),
        ("A=", "PATH=.venv/bin:$PATH x", "activate it"),
        ("A=", "sh fixed.sh", r#"the script "fixed.sh" leads"#),
        ("A=%/p/.venv", "python -u -I x", r#""python -I" in the command"#),
        ("A=%/p/.venv", "sh path.sh", r#""PYTHONPATH=." in the script "path.sh""#),
    ] {
        let message = relocate(variable, script).unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}

/// Returns the existing paths that the items 1 to 5000 of `script` name in `%/p`, where `setup` has
/// run, and the number of words that were searched.
fn search_array(setup: &str, script: &str) -> Result<(String, usize), String> {
    let temporary = tempfile::tempdir().unwrap();
    let home = temporary.path().canonicalize().unwrap();
    let setup = format!("mkdir p; cd p; {setup}");
    assert!(
        Command::new("sh").args(["-ec", &setup]).current_dir(&home).status().unwrap().success()
    );
    let directory = home.join("p");
    let caller = Caller { directory: Some(directory.clone()), ..Caller::default() };
    let spec = CommandSpec {
        command: vec![script.replace('%', home.to_str().unwrap())],
        sources: vec![Source::Array("1-5000".parse().unwrap())],
        host: true,
        shell: true,
        upload: Some(directory.clone()),
        ..CommandSpec::default()
    };
    let (_, job) = build(&spec, None, &caller, [0; 5]).unwrap();
    let mut references =
        References::find(&directory, &job, &[], None).map_err(|failure| failure.to_string())?;
    let words = references.words.len();
    let named = references.find_named_paths().unwrap();
    Ok((Vec::from_iter(named.iter().filter_map(|path| path.to_str())).join(" "), words))
}

#[test]
fn items_whose_numbers_name_nothing_are_searched_once() {
    let (named, words) = search_array("touch f4000.txt", "cat f{}.txt").unwrap();
    assert_eq!(named, "f4000.txt");
    assert!(words < 500, "{words}");
}

#[test]
fn one_item_among_many_still_names_its_file() {
    for (setup, script, expected) in [
        ("mkdir -p a/b; touch a/b/4321", "cat a/b/{}", "a/b/4321"),
        ("mkdir 3210; touch 3210/x", "cat {}/x", "3210/x"),
        ("touch v74321", r#"cat "v7{}""#, "v74321"),
        ("touch 'a 4321'", r#"cat "a {}""#, "a 4321"),
        ("mkdir a; touch a/f4321", "cat */f{}", "a/f4321"),
        ("touch f43219", "cat f{}?", "f43219"),
    ] {
        assert_eq!(search_array(setup, script).unwrap().0, expected, "{script}");
    }
    let message = search_array("touch a; ln -s p/a ../4321", "cat %/{}").unwrap_err();
    assert!(message.contains("leads to the original"), "{message}");
}
