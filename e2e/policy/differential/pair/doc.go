// Package pair defines the input that both authz and Envoy evaluate: a
// [ChainPolicies] of policies and a [Request] on a [ConnSettings].
//
// A request has two forms. [Request.AppendHTTP1] produces the bytes that are
// sent to Envoy. [Request.ToAuthzRequest] produces the attributes that Envoy's
// filters see, as an authz.Request. The [EnvoyListener] determines the
// processing in between, namely path normalization and the trust placed in
// x-forwarded-for.
package pair
