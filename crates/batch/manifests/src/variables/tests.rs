use serde_json::json;

use super::*;
use crate::read::parse_template;

fn parse_pod(container: &str) -> Vec<Document> {
    let text = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: a}}\nspec:\n  containers:\n  - {}\n",
        container.replace('\n', "\n    ")
    );
    let parsed = parse_template("f", &text);
    assert!(parsed.errors.is_empty(), "{text}: {:?}", parsed.errors);
    parsed.documents
}

fn count_unfilled(container: &str) -> usize {
    let mut findings = Vec::new();
    explain(&parse_pod(container), &mut findings);
    findings.len()
}

fn fill_container(container: &str, value: &str) -> Value {
    let mut documents = parse_pod(container);
    fill(&mut documents, &[("VAR".into(), value.into())]).unwrap();
    documents[0].object["spec"]["containers"][0].take()
}

#[test]
fn each_syntax_is_reported_once_and_filled_with_the_type_of_its_field() {
    let all = "$VAR,${VAR},${VAR:-1},$(VAR),{{ VAR }},{{.VAR}},${{ VAR }},{VAR},<VAR>,%VAR%,\
               @VAR@,__VAR__,VAR";
    for text in all.split(',') {
        let container = format!("image: {text}\nports: [{{containerPort: {text}}}]");
        assert_eq!(count_unfilled(&container), 1, "{text}");
        let expected = json!({"image": "80", "ports": [{"containerPort": 80}]});
        assert_eq!(fill_container(&container, "80"), expected, "{text}");
    }
}

#[test]
fn a_value_stays_within_its_field() {
    let value = "a\"\n    securityContext: {privileged: true} # ${VAR}\n---";
    assert_eq!(fill_container("image: ${VAR}", value), json!({"image": value}));
}

#[test]
fn scripts_keep_their_own_variables() {
    let script = "echo $VAR ${HOME} $(VAR) {{ other }} %Y%m";
    assert_eq!(count_unfilled(&format!("image: a:RELEASE\nargs: ['{script}']")), 0);
    let container = format!("image: <VAR>\nargs: ['{script}', <VAR>]");
    assert_eq!(fill_container(&container, "x")["args"], json!([script, "x"]));
}

#[test]
fn a_variable_that_breaks_the_yaml_blocks_in_any_field() {
    assert_eq!(count_unfilled("args: [{{ a }}, '{{ b }}']"), 1);
    assert_eq!(count_unfilled("args: [x/${A}, $B, '${C}']\ncommand:\n- x/${D}"), 1);
}

#[test]
fn an_unknown_name_is_an_error() {
    assert!(fill(&mut parse_pod("image: $TAG"), &[("TGA".into(), "1".into())]).is_err());
}

#[test]
fn a_script_keeps_reading_its_environment() {
    for (text, script) in [("${VAR}", "echo $VAR"), ("VAR", "printenv VAR")] {
        let env = format!("env: [{{name: VAR, value: {text}}}]");
        let filled = fill_container(&format!("image: {text}\n{env}\nargs: [{script}, <VAR>]"), "x");
        assert_eq!(filled["env"], json!([{"name": "VAR", "value": "x"}]));
        assert_eq!(filled["args"], json!([script, "x"]));
    }
}

#[test]
fn a_value_is_not_searched_for_variables() {
    let mut documents = parse_pod("image: $VAR");
    let mut findings = Vec::new();
    fill(&mut documents, &[("VAR".into(), "a$hunter2".into())]).unwrap();
    explain(&documents, &mut findings);
    assert!(findings.is_empty(), "{findings:?}");
}

#[test]
fn tells_placeholders_from_passwords_and_files() {
    let unfilled = "<YOUR_PASSWORD>,<key (base64)>,${word},$WORD,{{ word }},__WORD__,REPLACE_ME,\
                    YOUR_KEY_HERE,your-key-here,changeme,pg://app:<password>@db,TODO\n";
    for value in unfilled.split(',') {
        assert!(syntax::is_placeholder(value), "{value}");
    }
    for value in
        ["$ecret", "pa$WORD", "ABC_123", "a%AB%CD", "<a>b</a>", "<a b='c'/>", "cd\nls ${A}"]
    {
        assert!(!syntax::is_placeholder(value), "{value}");
    }
}
