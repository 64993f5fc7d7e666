package diagnosis

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// protocol finds out whether an endpoint gives no answer because it speaks another protocol than the name of its Service's port says.
func (c *Case) diagnoseProtocol(f *failures.Failure) {
	if c.Cause == failures.EndpointReset {
		f.Said = "" // what the socket said; only a reason that is shown tells failures apart
	}
	expected := "HTTP/1.1"
	if c.Record.UpstreamProtocol == "HTTP/2" {
		expected = "HTTP/2"
	}
	m := message.AsMalformed(c.Err)
	switch {
	case c.Cause == failures.WrongProtocol:
		f.Protocol, f.Speaks = expected, c.Detail
	case m != nil && strings.HasSuffix(m.Reason, h1.TLSRecordReason):
		f.Cause, f.Protocol, f.Speaks = failures.WrongProtocol, expected, "TLS"
	case errors.Is(c.Err, h2.ErrNotHTTP2):
		f.Cause, f.Protocol, f.Said = failures.WrongProtocol, expected, ""
	case c.Host != nil && !HasResponded(c.Host.Cluster()):
		f.Protocol = expected
	}
}

// Answers tells whether an endpoint of a cluster has ever answered a request. If none has, its protocol may be the reason.
func HasResponded(c *cluster.Cluster) bool {
	hosts := c.Hosts()
	return len(hosts) > maxHostsInspected ||
		slices.ContainsFunc(hosts, func(h *cluster.Host) bool { return h.Stats.RequestsSuccess.Load() > 0 })
}

// complaints are what servers of TLS answer, in plain HTTP and with status 400, to a request without TLS: those of Go, nginx and Apache.
var plaintextErrorMessages = [][]byte{
	[]byte("HTTP request to an HTTPS server"), []byte("plain HTTP request was sent to HTTPS port"),
	[]byte("speaking plain HTTP to an SSL-enabled server port"),
}

// WantsTLS tells whether the body of an answer with status 400 says that the server wants TLS.
func IsTLSRequiredResponse(body []byte) bool {
	return slices.ContainsFunc(plaintextErrorMessages, func(text []byte) bool { return bytes.Contains(body, text) })
}
