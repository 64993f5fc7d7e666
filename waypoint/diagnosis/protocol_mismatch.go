package diagnosis

import (
	"bytes"
	"errors"
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// diagnoseProtocolMismatch checks whether the endpoint failed to respond
// because it uses a different protocol than the name of its Service port
// declares, and updates f accordingly.
func (facts *Facts) diagnoseProtocolMismatch(f *failures.Failure) {
	if facts.Cause == failures.EndpointReset {
		// Drop the socket error. It is not shown, and only a reason that is
		// shown should distinguish failures.
		f.Said = ""
	}
	expected := "HTTP/1.1"
	if facts.Record.UpstreamProtocol == "HTTP/2" {
		expected = "HTTP/2"
	}
	m := message.AsMalformed(facts.Err)
	switch {
	case facts.Cause == failures.WrongProtocol:
		f.Protocol = expected
		f.Speaks = facts.Detail
	case m != nil && m.Reason == h1.UnexpectedTLSRecordReason:
		f.Cause = failures.WrongProtocol
		f.Protocol = expected
		f.Speaks = "TLS"
	case m != nil && m.IsTooManyHeaders():
		f.Setting = "max_headers_count"
	case m != nil && m.IsHeadersTooLarge():
		f.Setting = "max_response_headers_kb"
	case errors.Is(facts.Err, h2.ErrNotHTTP2):
		f.Cause = failures.WrongProtocol
		f.Protocol = expected
		f.Said = ""
	case facts.Host != nil && !HasClusterResponded(facts.Host.Cluster()):
		f.Protocol = expected
	}
}

// HasClusterResponded reports whether any endpoint of c has ever returned a
// response, with any status. A false result suggests that the cluster is configured
// with the wrong protocol. A cluster with more than maxEndpointsPerDiagnosis
// endpoints is not examined, and the result is true.
func HasClusterResponded(c *cluster.Cluster) bool {
	hosts := c.Hosts()
	hasResponded := func(h *cluster.Host) bool {
		return h.Stats.RequestsSuccess.Load() > 0 || h.Stats.HasSentServerError.Load()
	}
	return len(hosts) > maxEndpointsPerDiagnosis || slices.ContainsFunc(hosts, hasResponded)
}

// tlsRequiredErrorMessages are the messages that the TLS servers of Go, nginx
// and Apache send, in a plaintext 400 response, when they receive a request
// without TLS.
var tlsRequiredErrorMessages = [][]byte{
	[]byte("HTTP request to an HTTPS server"), []byte("plain HTTP request was sent to HTTPS port"),
	[]byte("speaking plain HTTP to an SSL-enabled server port"),
}

// IsTLSRequiredResponse reports whether body, the body of a 400 response,
// indicates that the server expects TLS.
func IsTLSRequiredResponse(body []byte) bool {
	return slices.ContainsFunc(tlsRequiredErrorMessages, func(text []byte) bool { return bytes.Contains(body, text) })
}
