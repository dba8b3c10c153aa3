//! The requests of a pull (OCI distribution specification 1.1, "Pull"), and the login that a registry asks for (Docker's token protocol).
//!
//! In: a host, a repository, perhaps a user and a password. Out: manifests, the bodies of blobs, or why not. Never: more of an answer in
//! memory than a named limit (ADR 0032); a login for a host that a registry has only redirected to; TLS without verification.

use crate::{
    document::{MEDIA_DOCKER_LIST, MEDIA_DOCKER_MANIFEST, MEDIA_INDEX, MEDIA_MANIFEST},
    limits::{CONNECT_TIMEOUT, MAX_MANIFEST_BYTES, MAX_REDIRECTIONS, MAX_REFUSAL_BYTES, MAX_TOKEN_BYTES, READ_TIMEOUT},
    reference::is_loopback,
    refusal::Refusal,
};
use http_auth::ChallengeRef;
use piecework_causes::with_causes;
use reqwest::{
    Client, ClientBuilder, Method, Request, RequestBuilder, Response, StatusCode, Url,
    header::{ACCEPT, LOCATION, RANGE, WWW_AUTHENTICATE},
    redirect::Policy,
};
use serde::Deserialize;
use std::sync::{Mutex, PoisonError};

/// A user and a password.
pub type Login = (String, String);

/// One repository of one host.
pub struct Repository {
    client: Client,
    /// For a registry on this machine's loopback, which no proxy of the environment can reach.
    direct: Option<Client>,
    /// Of the registry's API, with a slash at its end.
    base: String,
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
    /// Asks nothing yet. Plain HTTP is for this machine's loopback only.
    pub fn new(host: &str, name: &str, login: Option<Login>) -> Result<Self, Refusal> {
        let direct = is_loopback(host).then(|| client(Client::builder().no_proxy())).transpose()?;
        let (authorization, redirected) = Default::default();
        Ok(Self { client: client(Client::builder())?, direct, base: base(host), name: name.to_owned(), login, authorization, redirected })
    }

    /// `version`: a tag or a digest.
    pub async fn manifest(&self, version: &str) -> Result<Manifest, Refusal> {
        let response = self.send(self.for_manifest(Method::GET, version)).await?;
        Ok(Manifest { promised: promised(&response), bytes: whole(response, "manifest", MAX_MANIFEST_BYTES).await? })
    }

    /// Without the manifest itself. None: this registry does not tell that; why, it says to who asks for the manifest.
    pub async fn digest(&self, version: &str) -> Result<Option<String>, Refusal> {
        match self.send(self.for_manifest(Method::HEAD, version)).await {
            Ok(response) => Ok(promised(&response)),
            Err(Refusal::Status { status, .. }) if status != StatusCode::UNAUTHORIZED => Ok(None),
            Err(other) => Err(other),
        }
    }

    /// The bytes of a blob from one of them on. Registries may answer with all: only "206 Partial Content" is the rest.
    pub async fn blob(&self, digest: &str, from: u64) -> Result<Response, Refusal> {
        let all = self.client.get(format!("{}{}/blobs/{digest}", self.base, self.name));
        self.send(if from == 0 { all } else { all.header(RANGE, format!("bytes={from}-")) }).await
    }

    fn for_manifest(&self, method: Method, version: &str) -> RequestBuilder {
        let accepted = [MEDIA_INDEX, MEDIA_MANIFEST, MEDIA_DOCKER_LIST, MEDIA_DOCKER_MANIFEST].join(", ");
        self.client.request(method, format!("{}{}/manifests/{version}", self.base, self.name)).header(ACCEPT, accepted)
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
                other = self.follow(&self.client.get(&self.base).build()?, None).await?;
                Some(&other)
            }
            _ => None,
        };
        if let Some(challenging) = challenging.filter(|answer| answer.url().origin() == request.url().origin())
            && let Some(authorization) = self.meet_challenge(challenging, self.login.as_ref(), Some(&self.name)).await?
        {
            *self.authorization.lock().unwrap_or_else(PoisonError::into_inner) = Some(authorization.clone());
            response = self.follow(&request, Some(&authorization)).await?;
        }
        if response.status() == StatusCode::UNAUTHORIZED
            && response.url().origin() != request.url().origin()
            && let Some(token) = self.meet_challenge(&response, None, None).await?
        {
            *self.redirected.lock().unwrap_or_else(PoisonError::into_inner) = Some((response.url().clone(), token));
            let known = self.authorization.lock().unwrap_or_else(PoisonError::into_inner).clone();
            response = self.follow(&request, known.as_ref()).await?;
        }
        successful(response).await
    }

    /// Redirections are not left to the HTTP client: it gives the login to another host that redirects to itself.
    async fn follow(&self, request: &Request, authorization: Option<&Authorization>) -> Result<Response, Refusal> {
        let mut url = request.url().clone();
        let redirected = self.redirected.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for _ in 0..=MAX_REDIRECTIONS {
            let client = self.direct.as_ref().filter(|_| url.host_str().is_some_and(is_loopback)).unwrap_or(&self.client);
            let theirs = redirected.as_ref().filter(|(whose, _)| whose.origin() == url.origin()).map(|(_, token)| token);
            let step = client.request(request.method().clone(), url.clone()).headers(request.headers().clone());
            let response = match authorization.filter(|_| url.origin() == request.url().origin()).or(theirs) {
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
        let scopes = named
            .split_whitespace()
            .filter(|scope| Some(*scope) != own.as_deref())
            .chain(own.as_deref())
            .map(|scope| ("scope", scope.to_owned()));
        let query: Vec<(&str, String)> = scopes.chain(parameter("service").map(|service| ("service", service))).collect();
        let request = self.client.get(realm).query(&query).build()?;
        let response = match successful(self.follow(&request, login.cloned().map(Authorization::Basic).as_ref()).await?).await {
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
}

fn client(builder: ClientBuilder) -> Result<Client, Refusal> {
    // The HTTP client takes the process's provider; a second installation is refused and changes nothing.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = builder.connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT).redirect(Policy::none());
    builder.user_agent(concat!("piecework/", env!("CARGO_PKG_VERSION"))).build().map_err(|error| {
        let why = with_causes(&error);
        Refusal::Other(format!("no TLS client: {why}; are there CA certificates on this machine (package ca-certificates)?"))
    })
}

fn base(host: &str) -> String {
    let scheme = if is_loopback(host) { "http" } else { "https" };
    // Docker Hub's name in references is not its address.
    let host = if host == "docker.io" { "registry-1.docker.io" } else { host };
    format!("{scheme}://{host}/v2/")
}

fn promised(response: &Response) -> Option<String> {
    response.headers().get("docker-content-digest")?.to_str().ok().filter(|digest| digest.starts_with("sha256:")).map(str::to_owned)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_a_registry_is() {
        for (host, expected) in [
            ("docker.io", "https://registry-1.docker.io/v2/"),
            ("ghcr.io", "https://ghcr.io/v2/"),
            ("127.0.0.1:5000", "http://127.0.0.1:5000/v2/"),
        ] {
            assert_eq!(base(host), expected);
        }
    }
}
