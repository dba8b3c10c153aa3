//! Validates Services, their endpoints, Ingresses and NetworkPolicies.

pub mod endpoints;
pub mod ingress;
pub mod network_policy;
pub mod service;
