//! Builds ConversionReviews and checks the responses (spec/custom-resources.md 4).
//!
//! Of an object's metadata, a webhook can change only the labels and annotations.

use piecework_json::{Value, json};

use super::GROUP;
use crate::{InvalidValue, decode, validation::meta::metadata};

/// One call of a conversion webhook.
#[derive(Debug, Clone, Copy)]
pub struct ConversionReview<'a> {
    /// `v1` or `v1beta1`.
    pub review_version: &'a str,
    /// Identifies the call.
    pub uid: &'a str,
    /// The group and version to convert to.
    pub desired_api_version: &'a str,
    /// The objects to convert, each in any other version.
    pub objects: &'a [Value],
}

impl ConversionReview<'_> {
    fn api_version(&self) -> String {
        format!("{GROUP}/{}", self.review_version)
    }

    /// Builds the request body.
    pub fn to_request(&self) -> Value {
        let mut review = json!({
            "apiVersion": self.api_version(),
            "kind": "ConversionReview",
            "request": {"uid": self.uid, "desiredAPIVersion": self.desired_api_version},
        });
        review["request"]["objects"] = Value::Array(self.objects.to_vec());
        review
    }

    /// Returns the converted objects in a response body, in the order of the request.
    ///
    /// # Errors
    ///
    /// Returns the webhook's message if it reports a failure, or else why the response is invalid.
    pub fn parse_response(&self, body: &[u8]) -> Result<Vec<Value>, InvalidValue> {
        self.read_objects(body).map_err(InvalidValue::new)
    }

    fn read_objects(&self, body: &[u8]) -> Result<Vec<Value>, String> {
        let (review, _) = decode::parse_json(body).map_err(|_| "the response is not valid JSON")?;
        let response = &review["response"];
        if !response.is_object() {
            return Err("no response provided".into());
        }
        if self.review_version == "v1" {
            expect_field("apiVersion", &review["apiVersion"], &self.api_version())?;
            expect_field("kind", &review["kind"], "ConversionReview")?;
            expect_field("response.uid", &response["uid"], self.uid)?;
        }
        let result = &response["result"];
        match (to_text(&result["status"]), to_text(&result["message"])) {
            ("Success", _) => {}
            (status, "") => {
                return Err(format!("response.result.status was '{status}', not 'Success'"));
            }
            (_, message) => return Err(message.into()),
        }
        let mut converted = response["convertedObjects"].as_array().cloned().unwrap_or_default();
        if converted.len() != self.objects.len() {
            return Err(format!(
                "returned {} objects, expected {}",
                converted.len(),
                self.objects.len()
            ));
        }
        for (index, (object, original)) in converted.iter_mut().zip(self.objects).enumerate() {
            self.check_identity(object, original)
                .and_then(|()| restore_metadata(object, original))
                .map_err(|reason| format!("returned invalid object at index {index}: {reason}"))?;
        }
        Ok(converted)
    }

    fn check_identity(&self, object: &Value, original: &Value) -> Result<(), String> {
        expect_field("apiVersion", &object["apiVersion"], self.desired_api_version)?;
        expect_field("kind", &object["kind"], to_text(&original["kind"]))?;
        ["name", "namespace", "uid"].into_iter().try_for_each(|field| {
            expect_field(field, &object["metadata"][field], to_text(&original["metadata"][field]))
        })
    }
}

fn restore_metadata(object: &mut Value, original: &Value) -> Result<(), String> {
    let mut restored = original["metadata"].as_object().cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        match &object["metadata"][field] {
            Value::Null => restored.remove(field),
            Value::Object(map) if map.values().all(|value| value.as_str().is_some()) => {
                restored.insert(field, Value::Object(map.clone()))
            }
            _ => return Err(format!("metadata.{field} must be a map of strings")),
        };
    }
    object["metadata"] = Value::Object(restored);
    let mut errors = Vec::new();
    if object["metadata"] != original["metadata"] {
        metadata::validate_labels_and_annotations(&object["metadata"], "metadata", &mut errors);
    }
    errors.first().map_or(Ok(()), |error| Err(error.to_string()))
}

fn expect_field(field: &str, actual: &Value, expected: &str) -> Result<(), String> {
    match to_text(actual) {
        actual if actual == expected => Ok(()),
        actual => Err(format!("expected {field}={expected:?}, got {actual:?}")),
    }
}

fn to_text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Parses a valid response in which the value at `pointer` is replaced.
    fn parse(review_version: &str, pointer: &str, value: Value) -> Result<Vec<Value>, String> {
        let metadata = json!({"name": "a", "uid": "1", "generation": 1, "labels": {"a": "b"}});
        let object = |version| json!({"apiVersion": version, "kind": "A", "metadata": metadata});
        let mut body = json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "ConversionReview",
            "response": {
                "uid": "u",
                "result": {"status": "Success"},
                "convertedObjects": [object("a.io/v2")],
            },
        });
        *body["response"].pointer_mut(pointer).unwrap() = value;
        let objects = &[object("a.io/v1")];
        ConversionReview { review_version, uid: "u", desired_api_version: "a.io/v2", objects }
            .read_objects(body.to_string().as_bytes())
    }

    #[test]
    fn rejects_invalid_responses() {
        for (pointer, value, expected) in [
            ("/uid", json!("x"), "response.uid"),
            ("/result", json!({"message": "too old"}), "too old"),
            ("/convertedObjects", json!([]), "returned 0 objects"),
            ("/convertedObjects/0", json!(1), "apiVersion"),
            ("/convertedObjects/0/metadata/name", json!("b"), "name"),
            ("/convertedObjects/0/metadata/labels/a", json!("b c"), "metadata.labels"),
        ] {
            let error = parse("v1", pointer, value).unwrap_err();
            assert!(error.contains(expected), "{pointer}: {error}");
        }
        assert!(parse("v1beta1", "/uid", json!("x")).is_ok());
    }

    #[test]
    fn accepts_only_labels_and_annotations_from_metadata() {
        let mut metadata = json!({"name": "a", "uid": "1", "annotations": {"c": "d"}});
        let converted = parse("v1", "/convertedObjects/0/metadata", metadata.clone()).unwrap();
        metadata["generation"] = json!(1);
        assert_eq!(converted[0]["metadata"], metadata);
    }
}
