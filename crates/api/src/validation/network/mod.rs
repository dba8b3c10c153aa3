//! Validates Services, Endpoints and EndpointSlices.

pub mod endpoints;
pub mod service;
