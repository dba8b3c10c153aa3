//! The requests of a pull (OCI distribution specification 1.1, "Pull"), and the login that a registry asks for (Docker's token protocol).
//!
//! In: a host, a repository, perhaps a user and a password. Out: manifests, the bodies of blobs, or why not. Never: more of an answer in
//! memory than a named limit (ADR 0032); a login for a host that a registry has only redirected to.

use super::config::Endpoint;
use super::error::Refusal;
use super::transport::Transport;
use crate::limits::{MANIFEST_RETRIES, MANIFEST_RETRY_DELAY, MAX_MANIFEST_BYTES, MAX_REDIRECTIONS, MAX_REFUSAL_BYTES, MAX_TOKEN_BYTES};
use crate::oci::document::{MEDIA_DOCKER_LIST, MEDIA_DOCKER_MANIFEST, MEDIA_INDEX, MEDIA_MANIFEST};
use crate::oci::reference::checked_digest;
use http_auth::ChallengeRef;
use reqwest::{
    Method, Request, RequestBuilder, Response, StatusCode, Url,
    header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, LOCATION, RANGE, WWW_AUTHENTICATE},
};
use serde::Deserialize;
use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, Ordering},
};

/// A user and a password, or an empty user and an OAuth 2 refresh token.
pub type Login = (String, String);

/// One repository of one host.
pub struct Repository {
    endpoint: Arc<Endpoint>,
    transport: Arc<Transport>,
    has_succeeded: AtomicBool,
    name: String,
    login: Option<Login>,
    /// What the registry asked for last. Requests carry nothing until it does.
    authorization: Mutex<Option<Authorization>>,
    /// The same of a registry that it redirects to: a token that everybody gets, and a URL of whose it is.
    redirected: Mutex<Option<(Url, Authorization)>>,
}

#[derive(Clone)]
enum Authorization {
    Basic(Login),
    Bearer(String),
}

pub struct Manifest {
    pub bytes: Vec<u8>,
    /// The digest that the registry says they have.
    pub promised: Option<String>,
}

impl Repository {
    pub fn new(endpoint: Arc<Endpoint>, transport: Arc<Transport>, name: &str, login: Option<Login>) -> Self {
        let (authorization, redirected, has_succeeded) = Default::default();
        Self { endpoint, transport, has_succeeded, name: name.to_owned(), login, authorization, redirected }
    }

    pub fn host(&self) -> &str {
        &self.endpoint.host
    }

    /// Whether any request has succeeded, which makes later failures worth a retry.
    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded.load(Ordering::Relaxed)
    }

    /// `version`: a tag or a digest.
    pub async fn manifest(&self, version: &str) -> Result<Manifest, Refusal> {
        let response = self.request_manifest(Method::GET, version).await?;
        Ok(Manifest { promised: promised(&response), bytes: whole(response, "manifest", MAX_MANIFEST_BYTES).await? })
    }

    /// Without the manifest itself. None: this registry does not tell that; why, it says to who asks for the manifest.
    pub async fn digest(&self, version: &str) -> Result<Option<String>, Refusal> {
        match self.request_manifest(Method::HEAD, version).await {
            Ok(response) => Ok(promised(&response)),
            Err(Refusal::Status { status, .. }) if status != StatusCode::UNAUTHORIZED => Ok(None),
            Err(other) => Err(other),
        }
    }

    /// The bytes of a blob from one of them on. Registries may answer with all: only "206 Partial Content" is the rest.
    /// An `external` URL replaces the registry and receives no credentials.
    pub async fn blob(&self, digest: &str, external: Option<&str>, from: u64) -> Result<Response, Refusal> {
        let with_range = |all: RequestBuilder| if from == 0 { all } else { all.header(RANGE, format!("bytes={from}-")) };
        match external {
            Some(url) => successful(self.follow(&with_range(self.request(Method::GET, url)).build()?, None).await?).await,
            None => self.send(with_range(self.api_request(Method::GET, &format!("{}/blobs/{digest}", self.name)).await?)).await,
        }
    }

    async fn request_manifest(&self, method: Method, version: &str) -> Result<Response, Refusal> {
        let accepted = [MEDIA_INDEX, MEDIA_MANIFEST, MEDIA_DOCKER_LIST, MEDIA_DOCKER_MANIFEST, "*/*"].join(", ");
        let path = format!("{}/manifests/{version}", self.name);
        let mut retries = 0;
        loop {
            match self.send(self.api_request(method.clone(), &path).await?.header(ACCEPT, &accepted)).await {
                Err(refusal) if refusal.is_overload() && retries < MANIFEST_RETRIES => retries += 1,
                result => return result,
            }
            tokio::time::sleep(MANIFEST_RETRY_DELAY).await;
        }
    }

    /// Only describes a request; `follow` picks the client for each hop.
    fn request(&self, method: Method, url: &str) -> RequestBuilder {
        self.transport.client(&self.endpoint.root).request(method, url)
    }

    async fn api_request(&self, method: Method, path: &str) -> Result<RequestBuilder, Refusal> {
        let root = self.transport.detect_root().await?;
        let request = self.request(method, &format!("{root}{path}")).headers(self.endpoint.settings.headers.clone());
        Ok(request.query(&[("ns", &self.endpoint.namespace)]))
    }

    /// Once more after a challenge, which also renews a token that has ended. Out: only a success.
    async fn send(&self, request: RequestBuilder) -> Result<Response, Refusal> {
        let request = request.build()?;
        let known = self.authorization.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut response = self.follow(&request, known.as_ref()).await?;
        let other;
        let challenging = match response.status() {
            StatusCode::UNAUTHORIZED => Some(&response),
            // Some hide what is private so, and challenge only who asks for their version.
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND if known.is_none() && self.login.is_some() => {
                other = self.follow(&self.api_request(Method::GET, "").await?.build()?, None).await?;
                Some(&other)
            }
            _ => None,
        };
        if let Some(challenging) = challenging.filter(|answer| is_same_server(request.url(), answer.url()))
            && let Some(authorization) = self.meet_challenge(challenging, self.login.as_ref(), Some(&self.name)).await?
        {
            *self.authorization.lock().unwrap_or_else(PoisonError::into_inner) = Some(authorization.clone());
            response = self.follow(&request, Some(&authorization)).await?;
        }
        if response.status() == StatusCode::UNAUTHORIZED
            && !is_same_server(request.url(), response.url())
            && let Some(token) = self.meet_challenge(&response, None, None).await?
        {
            *self.redirected.lock().unwrap_or_else(PoisonError::into_inner) = Some((response.url().clone(), token));
            let known = self.authorization.lock().unwrap_or_else(PoisonError::into_inner).clone();
            response = self.follow(&request, known.as_ref()).await?;
        }
        self.has_succeeded.fetch_or(response.status().is_success(), Ordering::Relaxed);
        successful(response).await
    }

    /// Redirections are not left to the HTTP client: it gives the login to another host that redirects to itself.
    async fn follow(&self, request: &Request, authorization: Option<&Authorization>) -> Result<Response, Refusal> {
        let mut url = request.url().clone();
        let redirected = self.redirected.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for _ in 0..=MAX_REDIRECTIONS {
            let is_original = is_same_server(request.url(), &url);
            let theirs = redirected.as_ref().filter(|(whose, _)| whose.origin() == url.origin()).map(|(_, token)| token);
            let authorization = authorization.filter(|_| is_original).or(theirs);
            let mut step = self.transport.client(&url).request(request.method().clone(), url.clone());
            // Configured headers and the body may hold secrets, so they stay with the first server.
            for (name, value) in request.headers() {
                let is_replaced = name == AUTHORIZATION && authorization.is_some();
                if (is_original && !is_replaced) || name == ACCEPT || name == RANGE {
                    step = step.header(name, value);
                }
            }
            if let Some(body) = request.body().and_then(|body| body.as_bytes()).filter(|_| is_original) {
                step = step.body(body.to_vec());
            }
            let response = match authorization {
                Some(Authorization::Basic((user, password))) => step.basic_auth(user, Some(password)),
                Some(Authorization::Bearer(token)) => step.bearer_auth(token),
                None => step,
            };
            let response = response.send().await?;
            let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
            match location.and_then(|location| url.join(location.to_str().ok()?).ok()) {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(Refusal::Other(format!("the registry redirects more than {MAX_REDIRECTIONS} times")))
    }

    /// `name`: of the repository, where it is known what the challenger calls it. None: there is no challenge that can be met.
    async fn meet_challenge(
        &self,
        response: &Response,
        login: Option<&Login>,
        name: Option<&str>,
    ) -> Result<Option<Authorization>, Refusal> {
        let headers = response.headers().get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let challenges: Vec<ChallengeRef<'_>> = headers.flat_map(http_auth::ChallengeParser::new).flatten().collect();
        let of = |scheme: &str| challenges.iter().find(|challenge| challenge.scheme.eq_ignore_ascii_case(scheme));
        match of("bearer") {
            Some(challenge) => Ok(Some(Authorization::Bearer(self.token(challenge, login, name).await?))),
            None => Ok(of("basic").and(login.cloned()).map(Authorization::Basic)),
        }
    }

    async fn token(&self, challenge: &ChallengeRef<'_>, login: Option<&Login>, name: Option<&str>) -> Result<String, Refusal> {
        /// Servers give one of the two, or both.
        #[derive(Deserialize)]
        struct Answer {
            token: Option<String>,
            access_token: Option<String>,
        }
        let parameter = |name: &str| {
            let found = challenge.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_unescaped())
        };
        let realm = parameter("realm").ok_or_else(|| Refusal::Other("the registry wants a token, and does not say from where".into()))?;
        // A challenge of the registry as a whole names some example, or nothing.
        let (own, named) = (name.map(|name| format!("repository:{name}:pull")), parameter("scope").unwrap_or_default());
        let scopes: Vec<&str> = named.split_whitespace().filter(|scope| Some(*scope) != own.as_deref()).chain(own.as_deref()).collect();
        // Without a name the challenge is from a redirect's target, which must not get the headers.
        let headers = if name.is_some() { self.endpoint.settings.headers.clone() } else { HeaderMap::new() };
        let response = match self.request_token(&realm, parameter("service").as_deref(), &scopes, login, headers).await {
            // They have many ways to say that a login is wrong, Docker Hub also "too many requests". Another one, or none, may do.
            Err(Refusal::Status { status, .. })
                if status.is_client_error() && (login.is_some() || status != StatusCode::TOO_MANY_REQUESTS) =>
            {
                Err(Refusal::Status { status: StatusCode::UNAUTHORIZED, reason: None })
            }
            outcome => outcome,
        }?;
        let answer = serde_json::from_slice::<Answer>(&whole(response, "token", MAX_TOKEN_BYTES).await?).ok();
        let token = answer.and_then(|answer| answer.token.filter(|token| !token.is_empty()).or(answer.access_token));
        token.ok_or_else(|| Refusal::Other("the registry's server of tokens answered without one".into()))
    }

    /// Uses Docker's GET protocol, or OAuth 2 for refresh tokens and for servers without GET.
    async fn request_token(
        &self,
        realm: &str,
        service: Option<&str>,
        scopes: &[&str],
        login: Option<&Login>,
        mut headers: HeaderMap,
    ) -> Result<Response, Refusal> {
        let service = service.map(|service| ("service", service));
        headers.remove(HOST);
        let grant = match login {
            Some((user, token)) if user.is_empty() => vec![("grant_type", "refresh_token"), ("refresh_token", token.as_str())],
            _ => {
                let query: Vec<_> = scopes.iter().map(|scope| ("scope", *scope)).chain(service).collect();
                let request = self.request(Method::GET, realm).headers(headers.clone()).query(&query).build()?;
                let response = self.follow(&request, login.cloned().map(Authorization::Basic).as_ref()).await?;
                match (login, response.status()) {
                    (Some((user, password)), StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) => {
                        vec![("grant_type", "password"), ("username", user.as_str()), ("password", password.as_str())]
                    }
                    _ => return successful(response).await,
                }
            }
        };
        let form = url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(grant)
            .extend_pairs(service)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("client_id", "piecework")
            .finish();
        let request = self.request(Method::POST, realm).headers(headers).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        successful(self.follow(&request.body(form).build()?, None).await?).await
    }
}

/// Whether `target` has the origin of `original`, or is its upgrade from port 80 to HTTPS.
fn is_same_server(original: &Url, target: &Url) -> bool {
    let is_upgrade = target.scheme() == "https" && target.host() == original.host() && original.port().or(target.port()).is_none();
    is_upgrade || original.origin() == target.origin()
}

fn promised(response: &Response) -> Option<String> {
    response.headers().get("docker-content-digest")?.to_str().ok().and_then(checked_digest)
}

async fn successful(response: Response) -> Result<Response, Refusal> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    // The status says the most important.
    Err(Refusal::of_answer(status, &whole(response, "refusal", MAX_REFUSAL_BYTES).await.unwrap_or_default()))
}

async fn whole(mut response: Response, what: &str, limit: u64) -> Result<Vec<u8>, Refusal> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if (bytes.len() + chunk.len()) as u64 > limit {
            return Err(Refusal::Other(format!("the registry's {what} has more than {limit} bytes")));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}
