// Package pair defines the input that both authz and Envoy evaluate: a [Set] of
// policies and a [Request] on a [Conn].
//
// A request has two forms. [Request.AppendWire] produces the bytes that are
// sent to Envoy. [Request.View] produces the attributes that Envoy's filters
// see, as an authz.Request. The [Listener] determines the processing in
// between, namely path normalization and the trust placed in x-forwarded-for.
package pair
