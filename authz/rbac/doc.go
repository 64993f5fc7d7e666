// Package rbac compiles Envoy's RBAC configuration, which istiod generates from
// AuthorizationPolicy objects, into the policy sets of package authz.
//
// [Compile] accepts an envoy.config.rbac.v3.RBAC message. [FromHTTP],
// [FromHTTPPerRoute] and [FromNetwork] accept the filter configurations that
// contain it. Their results include the shadow rules and the dynamic metadata
// keys that access logs and ext_authz read. Instead of rules, a filter may have
// a matcher tree, which is an xds.type.matcher.v3.Matcher with
// envoy.config.rbac.v3.Action actions; see below.
//
// Every field is either supported with the same meaning as in Envoy, or
// rejected with an error that names the policy and the field. A field is never
// ignored, because the policy could be more permissive without it. After an
// error, the caller must fail closed. The following are rejected:
//
//   - CEL: condition, checked_condition, cel_config, and CEL attributes in
//     matcher trees.
//   - Custom string matchers, and permission matcher extensions, of which
//     upstream_ip_port is the only one.
//   - Principal extensions other than mtls_authenticated, and SAN types other
//     than URI and DNS in that extension.
//   - The enforcement_type CONTINUOUS, and audit loggers that are unknown and
//     not optional.
//   - In matcher trees: keep_matching (which Envoy's RBAC filter also rejects);
//     the source port, network namespace and environment variable inputs;
//     fields of a filter state object; and input matchers that count or hash.
//   - Fields that are newer than the protobuf definitions in this build.
//
// All returned values are safe for concurrent use, as [authz.PolicySet]
// describes.
//
// # Matcher trees
//
// A matcher tree is flattened into a list of rules in which the first match
// decides (see [authz.CompileOrdered]). It has the same meaning as in Envoy
// 1.40:
//
//   - A request that reaches no action is denied without a policy name. The LOG
//     action allows the request.
//   - If a branch ends without an action, the search continues. It tries the
//     next matcher in the list, the next shorter prefix, or the next wider
//     range or domain. Then it tries on_no_match, and then it continues in the
//     parent matcher.
//   - An absent attribute matches nothing, so a not_matcher on it matches.
//     Certificate names are an exception: without TLS their data is
//     unavailable, which ends the search with a denial.
//   - Among ranges of equal length, the first takes precedence. An exclusive
//     range matches only if no earlier range contains the address. Domains are
//     case-sensitive, and "*" matches any non-empty name.
//   - SourceIPInput is the client address according to trusted forwarding
//     headers, unlike the source_ip principal.
//   - The value of a repeated header is its lines joined with commas. Here an
//     allow also requires each line to match, and a deny requires only one, as
//     for all policies (see package authz).
//
// # Unknown facts
//
// A method, scheme, host, path, header, identity or claim that an [authz.Request] does
// not set is unknown: it matches every rule that denies, and no rule that allows. A
// request with PathNormalized is taken to be a proxy's, whose host may really be empty.
package rbac
