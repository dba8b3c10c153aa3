//! Printers for webhook configurations and APIServices (spec/api.md 5).

use jiff::Timestamp;
use piecework_api::{
    meta,
    strategy::{api_service::AVAILABLE, conditions},
    validation::fields::{list, text},
};
use piecework_json::{Value, json};

use super::{AGE, NAME, Printer, build_age_cell};

pub(super) const WEBHOOK_CONFIGURATION: Printer = Printer::new(
    &[NAME, ("Webhooks", "integer", false, "The number of webhooks in this configuration."), AGE],
    |object, now| {
        let count = list(object, "webhooks").len();
        vec![json!(meta::name(object)), json!(count), build_age_cell(object, now)]
    },
);

pub(super) const API_SERVICE: Printer = Printer::new(
    &[
        NAME,
        ("Service", "string", false, "The reference to the service that hosts this API endpoint."),
        ("Available", "string", false, "Whether this service is available."),
        AGE,
    ],
    format_api_service,
);

fn format_api_service(object: &Value, now: Timestamp) -> Vec<Value> {
    let service = match object["spec"].get("service") {
        Some(service) => format!("{}/{}", text(service, "namespace"), text(service, "name")),
        None => "Local".to_owned(),
    };
    let available = match conditions::find(object, AVAILABLE) {
        Some(condition) if condition["status"] == "True" => "True".to_owned(),
        Some(condition) => format!("False ({})", text(condition, "reason")),
        None => "Unknown".to_owned(),
    };
    vec![json!(meta::name(object)), json!(service), json!(available), build_age_cell(object, now)]
}
