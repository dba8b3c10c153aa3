//! One version of a definition, and the behaviour of its objects.

use piecework_json::Value;

use super::{
    ScalePaths,
    columns::{MAX_COLUMNS, PrinterColumn},
    compare_versions,
    schema::{Schema, SchemaParser, check_status_root},
    selectable_fields,
};
use crate::{
    names::validate_dns_1035_label,
    status::{FieldError, MAX_REPORTED_ERRORS},
    validation::meta::fields::{entries, list, text},
};

const MAX_WARNING_BYTES: usize = 256;

/// An entry of a definition's `spec.versions`.
#[derive(Debug)]
pub struct CustomVersion {
    pub name: String,
    pub served: bool,
    pub schema: Schema,
    /// `openAPIV3Schema` as stored.
    pub openapi_schema: Value,
    /// Only the `status` subresource writes the status.
    pub has_status: bool,
    /// Set if there is a `scale` subresource.
    pub scale: Option<ScalePaths>,
    /// `additionalPrinterColumns`.
    pub columns: Vec<PrinterColumn>,
    /// The fields of field selectors, as `(label, JSON pointer)`.
    pub selectable_fields: Vec<(String, String)>,
    /// Sent in response to every request for a deprecated version.
    pub deprecation_warning: Option<String>,
}

impl CustomVersion {
    /// Fills in the defaults of the schema.
    pub fn apply_defaults(&self, object: &mut Value) {
        self.schema.apply_defaults(object);
    }

    /// Replaces the status of a new object with its default, if there is a status subresource.
    pub fn prepare_create(&self, object: &mut Value) {
        if self.has_status && object.as_object_mut().and_then(|map| map.remove("status")).is_some()
        {
            self.apply_defaults(object);
        }
    }

    /// Returns true if anything changed but the metadata and the status subresource.
    pub fn has_spec_changed(&self, new: &Value, old: &Value) -> bool {
        let is_spec = |name: &str| name != "metadata" && !(self.has_status && name == "status");
        let new_spec = entries(new).filter(|(name, _)| is_spec(name));
        new_spec.ne(entries(old).filter(|(name, _)| is_spec(name)))
    }

    /// Validates a create (`old` is `None`) or an update, and returns warnings.
    pub fn validate(
        &self,
        new: &Value,
        old: Option<&Value>,
        errors: &mut Vec<FieldError>,
    ) -> Vec<String> {
        let validation = self.schema.validate(new, old);
        errors.extend(validation.errors);
        errors.extend(self.scale.iter().flat_map(|scale| scale.validate(new, old)));
        validation.warnings
    }

    /// Validates a write to `/status`, and returns warnings.
    pub fn validate_status(
        &self,
        new: &Value,
        old: &Value,
        errors: &mut Vec<FieldError>,
    ) -> Vec<String> {
        let validation = self.schema.validate_status(new, old);
        errors.extend(validation.errors);
        errors.extend(self.scale.iter().flat_map(|scale| scale.validate(new, Some(old))));
        validation.warnings
    }
}

/// Parses `spec.versions`. The result is complete only if no error was reported.
pub(super) fn parse_all(spec: &Value, errors: &mut Vec<FieldError>) -> Vec<CustomVersion> {
    let mut parser = SchemaParser::default();
    let mut versions = Vec::new();
    for index in 0..list(spec, "versions").len() {
        if errors.len() < MAX_REPORTED_ERRORS {
            versions.extend(parse(spec, index, &mut parser, errors));
        }
    }
    versions
}

fn parse(
    spec: &Value,
    index: usize,
    parser: &mut SchemaParser,
    errors: &mut Vec<FieldError>,
) -> Option<CustomVersion> {
    let source = &spec["versions"][index];
    let path = format!("spec.versions[{index}]");
    // Upstream reports a field that is the same in all versions directly under `spec`.
    let locate = |field: &str| {
        let is_shared = list(spec, "versions").iter().all(|other| other[field] == source[field]);
        match (is_shared, field) {
            (true, "schema") => "spec.validation".to_owned(),
            (true, _) => format!("spec.{field}"),
            (false, _) => format!("{path}.{field}"),
        }
    };
    let name = text(source, "name");
    for detail in validate_dns_1035_label(name) {
        errors.push(FieldError::invalid(format!("{path}.name"), name, detail));
    }
    errors.extend(validate_deprecation_warning(source, &path));
    let scale = source["subresources"].get("scale").map(|scale| {
        ScalePaths::parse(scale, &format!("{}.scale", locate("subresources")), errors)
    });
    let columns_path = locate("additionalPrinterColumns");
    let mut columns = Vec::new();
    let entries = list(source, "additionalPrinterColumns");
    if entries.len() > MAX_COLUMNS {
        errors.push(FieldError::too_many(&columns_path, entries.len(), MAX_COLUMNS));
    }
    for (index, column) in entries.iter().take(MAX_COLUMNS).enumerate() {
        match PrinterColumn::parse(column, &format!("{columns_path}[{index}]")) {
            Ok(column) => columns.push(column),
            Err(found) => errors.extend(found),
        }
    }
    let Some(openapi_schema) = source["schema"].get("openAPIV3Schema") else {
        errors.push(FieldError::required(format!("{path}.schema.openAPIV3Schema"), ""));
        return None;
    };
    let schema_path = format!("{}.openAPIV3Schema", locate("schema"));
    let has_status = source["subresources"]["status"].is_object();
    if has_status {
        errors.extend(check_status_root(openapi_schema, &schema_path));
    }
    let schema =
        parser.parse(openapi_schema, &schema_path).map_err(|found| errors.extend(found)).ok()?;
    let selectable_fields = selectable_fields::parse(
        list(source, "selectableFields"),
        &schema,
        &locate("selectableFields"),
        errors,
    );
    Some(CustomVersion {
        name: name.to_owned(),
        served: source["served"] == true,
        schema,
        openapi_schema: openapi_schema.clone(),
        has_status,
        scale,
        columns,
        selectable_fields,
        deprecation_warning: (source["deprecated"] == true)
            .then(|| format_deprecation_warning(spec, source)),
    })
}

fn validate_deprecation_warning(version: &Value, path: &str) -> Option<FieldError> {
    let warning = version["deprecationWarning"].as_str()?;
    let detail = if version["deprecated"] != true {
        "can only be set for deprecated versions".to_owned()
    } else if warning.is_empty() {
        "must not be an empty string".to_owned()
    } else if warning.len() > MAX_WARNING_BYTES {
        format!("must be <= {MAX_WARNING_BYTES} characters long")
    } else {
        let index = warning.find(char::is_control)?;
        format!(
            "must only contain printable UTF-8 characters; non-printable character found at index \
             {index}"
        )
    };
    Some(FieldError::invalid(format!("{path}.deprecationWarning"), warning, detail))
}

fn format_deprecation_warning(spec: &Value, version: &Value) -> String {
    if let Some(warning) = version["deprecationWarning"].as_str() {
        return warning.to_owned();
    }
    let group = text(spec, "group");
    let kind = text(&spec["names"], "kind");
    let name = text(version, "name");
    let advice = list(spec, "versions")
        .iter()
        .filter(|other| other["served"] == true && other["deprecated"] != true)
        .map(|other| text(other, "name"))
        .min_by(|left, right| compare_versions(left, right))
        .filter(|best| compare_versions(best, name).is_lt())
        .map(|best| format!("; use {group}/{best} {kind}"));
    format!("{group}/{name} {kind} is deprecated{}", advice.unwrap_or_default())
}
