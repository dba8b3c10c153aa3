//! Registry requests (OCI distribution specification 1.1, "Pull") and Docker token authentication.
//!
//! Every buffered response has a size limit (ADR 0032). Credentials are not sent to redirect
//! targets.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use http_auth::ChallengeRef;
use parking_lot::Mutex;
use reqwest::{
    Method, Request, RequestBuilder, Response, StatusCode, Url,
    header::{
        ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, LOCATION, RANGE, WWW_AUTHENTICATE,
    },
};
use serde::Deserialize;

use super::{config::Endpoint, error::RegistryError, transport::Transport};
use crate::{
    limits::{
        MANIFEST_RETRIES, MANIFEST_RETRY_DELAY, MAX_ERROR_BODY_BYTES, MAX_MANIFEST_BYTES,
        MAX_REDIRECTIONS, MAX_TOKEN_BYTES,
    },
    oci::{
        document::{MEDIA_DOCKER_LIST, MEDIA_DOCKER_MANIFEST, MEDIA_INDEX, MEDIA_MANIFEST},
        reference::validate_digest,
    },
};

/// A user and a password, or an empty user and an OAuth 2 refresh token.
pub type Credential = (String, String);

/// A client for one repository on one host.
pub struct RepositoryClient {
    endpoint: Arc<Endpoint>,
    transport: Arc<Transport>,
    has_succeeded: AtomicBool,
    name: String,
    credential: Option<Credential>,
    /// The result of the latest challenge. Requests are anonymous until the first one.
    authorization: Mutex<Option<Authorization>>,
    /// The URL of a redirect target and an anonymous token for it.
    redirect_authorization: Mutex<Option<(Url, Authorization)>>,
}

#[derive(Clone)]
enum Authorization {
    Basic(Credential),
    Bearer(String),
}

/// A raw manifest or index.
pub struct RawManifest {
    pub bytes: Vec<u8>,
    /// The `Docker-Content-Digest` header.
    pub reported_digest: Option<String>,
}

impl RepositoryClient {
    /// Creates a client for the repository `name`. Without a `credential`, access is anonymous.
    pub fn new(
        endpoint: Arc<Endpoint>,
        transport: Arc<Transport>,
        name: &str,
        credential: Option<Credential>,
    ) -> Self {
        let (authorization, redirect_authorization, has_succeeded) = Default::default();
        Self {
            endpoint,
            transport,
            has_succeeded,
            name: name.to_owned(),
            credential,
            authorization,
            redirect_authorization,
        }
    }

    /// Returns the endpoint's `HOST[:PORT]`.
    pub fn host(&self) -> &str {
        &self.endpoint.host
    }

    /// Formats a failure of this client for users.
    pub fn explain(&self, failure: &RegistryError) -> String {
        let message = failure.explain(self.host());
        match (failure, self.transport.find_proxy()) {
            // The response may be the proxy's own.
            (RegistryError::Status { reason: None, .. }, Some(proxy)) => {
                format!("{message}; the request went through {proxy}")
            }
            _ => message,
        }
    }

    /// Returns whether any request has succeeded, which makes later failures worth a retry.
    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded.load(Ordering::Relaxed)
    }

    /// Fetches the manifest for a tag or digest.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the manifest is too large.
    pub async fn fetch_manifest(&self, version: &str) -> Result<RawManifest, RegistryError> {
        let response = self.request_manifest(Method::GET, version).await?;
        Ok(RawManifest {
            reported_digest: parse_digest_header(&response),
            bytes: read_body(response, "manifest", MAX_MANIFEST_BYTES).await?,
        })
    }

    /// Fetches only the manifest's digest. Returns `None` if the registry does not provide it, in
    /// which case a GET yields the digest or a detailed error.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, or a refusal that a GET would not explain any better.
    pub async fn fetch_digest(&self, version: &str) -> Result<Option<String>, RegistryError> {
        match self.request_manifest(Method::HEAD, version).await {
            Ok(response) => Ok(parse_digest_header(&response)),
            // The response to HEAD has no body, so any reason is that of the token service.
            Err(RegistryError::Status { reason: None, retry_after: None, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Requests a blob starting at offset `from`. Unless the status is 206, the response holds the
    /// whole blob. An `external` URL replaces the registry and receives no credentials.
    ///
    /// # Errors
    ///
    /// Fails on a transport error or an unsuccessful status.
    pub async fn fetch_blob(
        &self,
        digest: &str,
        external: Option<&str>,
        from: u64,
    ) -> Result<Response, RegistryError> {
        let with_range = |builder: RequestBuilder| {
            if from == 0 { builder } else { builder.header(RANGE, format!("bytes={from}-")) }
        };
        match external {
            Some(url) => {
                check_status(
                    self.follow_redirects(
                        &with_range(self.build_request(Method::GET, url)).build()?,
                        None,
                    )
                    .await?,
                )
                .await
            }
            None => {
                self.send(with_range(
                    self.build_api_request(Method::GET, &format!("{}/blobs/{digest}", self.name))
                        .await?,
                ))
                .await
            }
        }
    }

    async fn request_manifest(
        &self,
        method: Method,
        version: &str,
    ) -> Result<Response, RegistryError> {
        let accepted =
            [MEDIA_INDEX, MEDIA_MANIFEST, MEDIA_DOCKER_LIST, MEDIA_DOCKER_MANIFEST, "*/*"]
                .join(", ");
        let path = format!("{}/manifests/{version}", self.name);
        let mut retries = 0;
        loop {
            match self
                .send(
                    self.build_api_request(method.clone(), &path).await?.header(ACCEPT, &accepted),
                )
                .await
            {
                Err(error) if error.is_overload() && retries < MANIFEST_RETRIES => {
                    retries += 1;
                    error.wait_for_retry(MANIFEST_RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    /// Only describes a request; `follow_redirects` picks the client for each hop.
    fn build_request(&self, method: Method, url: &str) -> RequestBuilder {
        self.transport.select_client(&self.endpoint.root).request(method, url)
    }

    async fn build_api_request(
        &self,
        method: Method,
        path: &str,
    ) -> Result<RequestBuilder, RegistryError> {
        let root = self.transport.detect_root().await?;
        let request = self
            .build_request(method, &format!("{root}{path}"))
            .headers(self.endpoint.settings.headers.clone());
        Ok(request.query(&[("ns", &self.endpoint.namespace)]))
    }

    /// Sends a request, retrying after an authentication challenge, which also renews expired
    /// tokens. Unsuccessful statuses become errors.
    async fn send(&self, request: RequestBuilder) -> Result<Response, RegistryError> {
        let request = request.build()?;
        let cached = self.authorization.lock().clone();
        let mut response = self.follow_redirects(&request, cached.as_ref()).await?;
        let probe;
        let challenge_response = match response.status() {
            StatusCode::UNAUTHORIZED => Some(&response),
            // Some registries hide private repositories this way and only challenge on `/v2/`.
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
                if cached.is_none() && self.credential.is_some() =>
            {
                probe = self
                    .follow_redirects(
                        &self.build_api_request(Method::GET, "").await?.build()?,
                        None,
                    )
                    .await?;
                Some(&probe)
            }
            _ => None,
        };
        if let Some(challenge_response) =
            challenge_response.filter(|reply| is_same_server(request.url(), reply.url()))
            && let Some(authorization) = self
                .authenticate(challenge_response, self.credential.as_ref(), Some(&self.name))
                .await?
        {
            *self.authorization.lock() = Some(authorization.clone());
            response = self.follow_redirects(&request, Some(&authorization)).await?;
        }
        if response.status() == StatusCode::UNAUTHORIZED
            && !is_same_server(request.url(), response.url())
            && let Some(token) = self.authenticate(&response, None, None).await?
        {
            *self.redirect_authorization.lock() = Some((response.url().clone(), token));
            let cached = self.authorization.lock().clone();
            response = self.follow_redirects(&request, cached.as_ref()).await?;
        }
        self.has_succeeded.fetch_or(response.status().is_success(), Ordering::Relaxed);
        check_status(response).await
    }

    /// Follows redirects manually, so that credentials are sent only to the server they belong to.
    async fn follow_redirects(
        &self,
        request: &Request,
        authorization: Option<&Authorization>,
    ) -> Result<Response, RegistryError> {
        let mut url = request.url().clone();
        let redirected = self.redirect_authorization.lock().clone();
        for _ in 0..=MAX_REDIRECTIONS {
            let is_original = is_same_server(request.url(), &url);
            let redirect_token = redirected
                .as_ref()
                .filter(|(target, _)| target.origin() == url.origin())
                .map(|(_, token)| token);
            let authorization = authorization.filter(|_| is_original).or(redirect_token);
            let mut hop =
                self.transport.select_client(&url).request(request.method().clone(), url.clone());
            // Configured headers and the body may hold secrets, so they stay with the first server.
            for (name, value) in request.headers() {
                let is_replaced = name == AUTHORIZATION && authorization.is_some();
                if (is_original && !is_replaced) || name == ACCEPT || name == RANGE {
                    hop = hop.header(name, value);
                }
            }
            if let Some(body) =
                request.body().and_then(|body| body.as_bytes()).filter(|_| is_original)
            {
                hop = hop.body(body.to_vec());
            }
            let response = match authorization {
                Some(Authorization::Basic((user, password))) => {
                    hop.basic_auth(user, Some(password))
                }
                Some(Authorization::Bearer(token)) => hop.bearer_auth(token),
                None => hop,
            };
            let response = response.send().await?;
            let location =
                response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
            match location.and_then(|location| url.join(location.to_str().ok()?).ok()) {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(RegistryError::Other(format!(
            "the registry redirects more than {MAX_REDIRECTIONS} times"
        )))
    }

    /// Answers an authentication challenge, or returns `None` if none is usable. `name` is the
    /// repository's name on the challenging server, if known.
    async fn authenticate(
        &self,
        response: &Response,
        credential: Option<&Credential>,
        name: Option<&str>,
    ) -> Result<Option<Authorization>, RegistryError> {
        let headers = response
            .headers()
            .get_all(WWW_AUTHENTICATE)
            .iter()
            .filter_map(|value| value.to_str().ok());
        let challenges: Vec<ChallengeRef<'_>> =
            headers.flat_map(http_auth::ChallengeParser::new).flatten().collect();
        let find_challenge = |scheme: &str| {
            challenges.iter().find(|challenge| challenge.scheme.eq_ignore_ascii_case(scheme))
        };
        match find_challenge("bearer") {
            Some(challenge) => Ok(Some(Authorization::Bearer(
                self.fetch_token(challenge, credential, name).await?,
            ))),
            None => Ok(find_challenge("basic").and(credential.cloned()).map(Authorization::Basic)),
        }
    }

    async fn fetch_token(
        &self,
        challenge: &ChallengeRef<'_>,
        credential: Option<&Credential>,
        name: Option<&str>,
    ) -> Result<String, RegistryError> {
        /// Servers set either field or both.
        #[derive(Deserialize)]
        struct TokenResponse {
            token: Option<String>,
            access_token: Option<String>,
        }
        let parameter = |name: &str| {
            let found = challenge.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_unescaped())
        };
        let realm = parameter("realm").ok_or_else(|| {
            RegistryError::Other("the registry's Bearer challenge has no realm".into())
        })?;
        // A registry-wide challenge has a placeholder scope or none.
        let pull_scope = name.map(|name| format!("repository:{name}:pull"));
        let requested_scopes = parameter("scope").unwrap_or_default();
        let scopes: Vec<&str> = requested_scopes
            .split_whitespace()
            .filter(|scope| Some(*scope) != pull_scope.as_deref())
            .chain(pull_scope.as_deref())
            .collect();
        // Without a name the challenge is from a redirect's target, which must not get the headers.
        let headers =
            if name.is_some() { self.endpoint.settings.headers.clone() } else { HeaderMap::new() };
        let response = match self
            .request_token(&realm, parameter("service").as_deref(), &scopes, credential, headers)
            .await
        {
            // Token servers report bad credentials with various statuses (Docker Hub also uses
            // 429). Map them to 401 so that other credentials are tried.
            Err(RegistryError::Status { status, mut reason, host, .. })
                if status.is_client_error()
                    && (credential.is_some() || status != StatusCode::TOO_MANY_REQUESTS) =>
            {
                reason.iter_mut().for_each(|reason| reason.code.clear());
                let status = StatusCode::UNAUTHORIZED;
                Err(RegistryError::Status { status, reason, host, retry_after: None })
            }
            outcome => outcome,
        }?;
        let reply = serde_json::from_slice::<TokenResponse>(
            &read_body(response, "token", MAX_TOKEN_BYTES).await?,
        )
        .ok();
        let token = reply
            .and_then(|reply| reply.token.filter(|token| !token.is_empty()).or(reply.access_token));
        token.ok_or_else(|| {
            RegistryError::Other("the registry's token response contains no token".into())
        })
    }

    /// Uses Docker's GET protocol, or OAuth 2 for refresh tokens and for servers without GET.
    async fn request_token(
        &self,
        realm: &str,
        service: Option<&str>,
        scopes: &[&str],
        credential: Option<&Credential>,
        mut headers: HeaderMap,
    ) -> Result<Response, RegistryError> {
        let service = service.map(|service| ("service", service));
        headers.remove(HOST);
        let grant = match credential {
            Some((user, token)) if user.is_empty() => {
                vec![("grant_type", "refresh_token"), ("refresh_token", token.as_str())]
            }
            _ => {
                let query: Vec<_> =
                    scopes.iter().map(|scope| ("scope", *scope)).chain(service).collect();
                let request = self
                    .build_request(Method::GET, realm)
                    .headers(headers.clone())
                    .query(&query)
                    .build()?;
                let response = self
                    .follow_redirects(
                        &request,
                        credential.cloned().map(Authorization::Basic).as_ref(),
                    )
                    .await?;
                match (credential, response.status()) {
                    (
                        Some((user, password)),
                        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED,
                    ) => {
                        vec![
                            ("grant_type", "password"),
                            ("username", user.as_str()),
                            ("password", password.as_str()),
                        ]
                    }
                    _ => return check_status(response).await,
                }
            }
        };
        let form = url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(grant)
            .extend_pairs(service)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("client_id", "piecework")
            .finish();
        let request = self
            .build_request(Method::POST, realm)
            .headers(headers)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        check_status(self.follow_redirects(&request.body(form).build()?, None).await?).await
    }
}

/// Returns whether `target` has the origin of `original`, or is its upgrade from port 80 to HTTPS.
fn is_same_server(original: &Url, target: &Url) -> bool {
    let is_upgrade = target.scheme() == "https"
        && target.host() == original.host()
        && original.port().or(target.port()).is_none();
    is_upgrade || original.origin() == target.origin()
}

fn parse_digest_header(response: &Response) -> Option<String> {
    response.headers().get("docker-content-digest")?.to_str().ok().and_then(validate_digest)
}

async fn check_status(response: Response) -> Result<Response, RegistryError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let url = response.url().clone();
    let headers = response.headers().clone();
    // The status is enough if the body cannot be read.
    let body =
        read_body(response, "error response", MAX_ERROR_BODY_BYTES).await.unwrap_or_default();
    Err(RegistryError::from_response(&url, status, &headers, &body))
}

async fn read_body(
    mut response: Response,
    description: &str,
    limit: u64,
) -> Result<Vec<u8>, RegistryError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if (bytes.len() + chunk.len()) as u64 > limit {
            return Err(RegistryError::Other(format!(
                "the registry's {description} has more than {limit} bytes"
            )));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}
