// Package cel evaluates CEL expressions over a [telemetry.Record], using
// Envoy's attributes.
//
//	p, err := env.Compile(`response.code >= 400 && !request.path.startsWith("/healthz")`)
//	if p.Bool(&record) { … }
//
// The variables are those on the "Attributes" page of Envoy's documentation:
// request, response, connection, upstream, source, destination, metadata,
// filter_state, upstream_filter_state and xds. As in Istio's metrics, node,
// downstream_peer and upstream_peer are also available. The types match
// Envoy's: response.code is an int, connection.id a uint, request.time a
// timestamp, request.duration a duration, and a string in filter state is
// bytes.
//
// Evaluation fails if an attribute is absent or an operand has the wrong type.
// A failed evaluation is false in a filter, absent in a log operator and
// "unknown" in a metric label. Evaluation errors are not returned, because a
// caller could not act on them. Attributes that can never be present are
// detected at compile time; see [Program.Unavailable].
//
// The package differs from Envoy in these ways:
//   - The whole CEL standard library is available, including macros and string
//     concatenation. Envoy's access log lacks these or enables them only
//     through cel_config. Macros cannot be nested.
//   - connection.mtls and the URI SANs describe the HBONE tunnel, as
//     %DOWNSTREAM_PEER_URI_SAN% does. Envoy inspects the connection inside the
//     tunnel and finds no TLS there.
//   - A peer's labels are derived from workload discovery (app, version,
//     canonical name and canonical revision). Istio provides no labels there.
//
// An [Env] uses almost no memory until the first expression is compiled. It
// then uses about 300 KiB, plus 1 to 2 KiB per expression. As in Envoy,
// expressions are not type-checked before evaluation, because nearly all
// attributes are dynamic.
package cel
