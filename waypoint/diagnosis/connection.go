package diagnosis

import (
	"errors"
	"net/http"
	"syscall"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
)

// connection tells apart why there is no connection to the endpoint.
func (c *Case) diagnoseConnectFailure(f *failures.Failure) {
	connectErr, ok := errors.AsType[*cluster.ConnectError](c.Err)
	if !ok {
		return
	}
	f.Said = failures.Clean(connectErr.Err.Error())
	if connectErr.Timeout {
		if f.Said = ""; c.Cluster != nil {
			f.Limit = c.Cluster.ConnectTimeout()
		}
	}
	throughTunnel, withTLS := c.endpointTransport()
	switch statusErr, hasStatus := errors.AsType[*hbone.StatusError](c.Err); {
	case hasStatus: // by the ztunnel in front of the endpoint
		switch statusErr.Status {
		case http.StatusServiceUnavailable:
			c.diagnoseClosedPort(f)
		case http.StatusUnauthorized, http.StatusForbidden:
			f.Cause = failures.EndpointDenied
		}
	case errors.Is(c.Err, syscall.ECONNREFUSED) && !throughTunnel:
		c.diagnoseClosedPort(f)
	case connectErr.Hop == "TLS" && withTLS:
		f.Cause = tlsCause(c.Err)
		if verifyErr, ok := errors.AsType[*identity.VerifyError](c.Err); ok {
			f.Said = failures.Clean(verifyErr.Err.Error())
		}
	}
}

// way tells whether the endpoint is reached through its ztunnel, and whether it speaks TLS itself: if not, a failure of TLS was
// that of the ztunnel.
func (c *Case) endpointTransport() (throughTunnel, withTLS bool) {
	if c.Host == nil {
		return false, false
	}
	for _, h := range c.Host.Endpoint().Hops {
		throughTunnel = throughTunnel || h.Connect != nil
		withTLS = h.TLS != nil // the last one
	}
	return throughTunnel, withTLS
}

// tlsCause tells what was wrong with an endpoint's certificate, if that was it.
func tlsCause(err error) failures.Cause {
	switch v, ok := errors.AsType[*identity.VerifyError](err); {
	case !ok:
		return failures.TLSHandshake
	case v.Stage == identity.StageSANMatch:
		return failures.TLSName
	}
	return failures.TLSCertificate
}

// mostHosts bounds the look at other endpoints.
const maxHostsInspected = 100

// closed tells a targetPort on which nothing has ever listened from an application that has ended.
func (c *Case) diagnoseClosedPort(f *failures.Failure) {
	f.Cause = failures.PortClosed
	if c.Host == nil || c.Cluster == nil {
		return
	}
	if f.Seen = c.Host.LastConnected(); !f.Seen.IsZero() {
		f.Cause = failures.EndpointDown
		return
	}
	for i, h := range c.Cluster.Hosts() {
		if i == maxHostsInspected {
			return
		}
		if !h.LastConnected().IsZero() {
			f.Cause = failures.EndpointDown
			return
		}
	}
}
