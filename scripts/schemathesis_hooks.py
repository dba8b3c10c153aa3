"""Schemathesis hooks that avoid blocking requests and 5xx responses required by the API."""

import schemathesis

# Watches and followed logs stream until the client disconnects. A future resourceVersion blocks and
# then returns 504.
BLOCKING_PARAMETERS = ("watch", "follow", "resourceVersion", "timeoutSeconds")


@schemathesis.hook
def map_query(context, query):
    if isinstance(query, dict):
        for name in BLOCKING_PARAMETERS:
            query.pop(name, None)
    return query


@schemathesis.hook
def map_path_parameters(context, path_parameters):
    # Generated namespaces rarely exist, so send most requests to one that does.
    if (
        isinstance(path_parameters, dict)
        and "namespace" in path_parameters
        and hash(str(path_parameters)) % 4
    ):
        path_parameters["namespace"] = "default"
    return path_parameters


@schemathesis.hook
def map_body(context, body):
    # As in Kubernetes, creating an object with a resourceVersion returns 500.
    if isinstance(body, dict) and isinstance(body.get("metadata"), dict):
        body["metadata"].pop("resourceVersion", None)
    return body
