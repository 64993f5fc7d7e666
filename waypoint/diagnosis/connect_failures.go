package diagnosis

import (
	"errors"
	"net/http"
	"strings"
	"syscall"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// diagnoseConnectFailure determines why no connection to the endpoint could be
// established, and stores the more specific cause in f.
func (facts *Facts) diagnoseConnectFailure(f *failures.Failure) {
	connectErr, ok := errors.AsType[*cluster.ConnectError](facts.Err)
	if !ok {
		return
	}
	f.Said = failures.Clean(connectErr.Err.Error())
	if connectErr.TimedOut {
		f.Said = ""
		if facts.Host != nil {
			f.Limit = facts.Host.ConnectTimeout()
		}
	}
	if f.ViaGateway {
		if f.Hop = facts.failedHop(connectErr.Hop); f.Hop != failures.HopPod {
			return
		}
	}
	throughTunnel, withTLS := facts.endpointUsesTunnelAndTLS()
	// TLS to the endpoint itself is part of the last hop.
	withZtunnel := throughTunnel && (!withTLS || facts.isBeforeLastHop(connectErr.Hop))
	statusErr, hasStatus := errors.AsType[*hbone.StatusError](facts.Err)
	_, lacksList := errors.AsType[*identity.NoCurrentCRLError](facts.Err)
	switch {
	case hasStatus: // a response from the endpoint's ztunnel
		switch statusErr.Status {
		case http.StatusServiceUnavailable:
			facts.diagnoseClosedPort(f)
		case http.StatusUnauthorized, http.StatusForbidden:
			f.Cause = failures.EndpointDenied
		}
	case errors.Is(facts.Err, syscall.ECONNREFUSED) && !throughTunnel:
		facts.diagnoseClosedPort(f)
	case withZtunnel && identity.IsExpired(facts.Err):
		f.ZtunnelCertificateExpired = true
	case withZtunnel && lacksList:
		f.LacksRevocationList = true
	case connectErr.Step == "TLS" && withTLS:
		f.Cause = classifyTLSError(facts.Err)
		if verifyErr, ok := errors.AsType[*identity.VerifyError](facts.Err); ok {
			f.Said = failures.Clean(verifyErr.Err.Error())
		}
	}
}

// isBeforeLastHop reports whether a position, which starts at 1, is that of one of
// the endpoint's hops other than the last.
func (facts *Facts) isBeforeLastHop(position int) bool {
	return position >= 1 && position < len(facts.Host.Endpoint().Hops)
}

// failedHop returns the step of a nested tunnel at the given position in the
// endpoint's hops, which starts at 1. The first CONNECT goes to the east-west
// gateway, and the second to the pod's ztunnel.
func (facts *Facts) failedHop(position int) failures.Hop {
	if facts.Host == nil {
		return ""
	}
	hops := facts.Host.Endpoint().Hops
	if position < 1 || position > len(hops) {
		return ""
	}
	tunnels := 0
	for _, h := range hops[:position] {
		if h.Connect != nil {
			tunnels++
		}
	}
	switch {
	case tunnels == 0:
		return failures.HopGateway
	case tunnels > 1:
		return failures.HopPod
	case hops[position-1].Connect != nil:
		return failures.HopGatewayTunnel
	}
	return failures.HopBehindGateway
}

// endpointUsesTunnelAndTLS reports whether the endpoint is reached through its
// ztunnel, and whether the proxy also uses TLS to the endpoint itself. Without
// TLS to the endpoint, any TLS failure must have come from the ztunnel.
func (facts *Facts) endpointUsesTunnelAndTLS() (throughTunnel, withTLS bool) {
	if facts.Host == nil {
		return false, false
	}
	// An east-west gateway relays the client's tunnel through an internal
	// listener, without a CONNECT of its own.
	throughTunnel = strings.HasPrefix(facts.Host.Endpoint().DisplayName, "envoy://")
	for _, h := range facts.Host.Endpoint().Hops {
		throughTunnel = throughTunnel || h.Connect != nil
		withTLS = h.TLS != nil // only the last hop counts
	}
	return throughTunnel, withTLS
}

// classifyTLSError classifies a TLS error as a name mismatch, another
// certificate error, or a general handshake failure.
func classifyTLSError(err error) failures.Cause {
	v, ok := errors.AsType[*identity.VerifyError](err)
	switch {
	case !ok && strings.Contains(err.Error(), "x509: "):
		// crypto/tls reports a certificate that it cannot parse only as text.
		return failures.TLSCertificate
	case !ok:
		return failures.TLSHandshake
	case v.FailedCheck == identity.FailureReasonSANMismatch:
		return failures.TLSName
	}
	return failures.TLSCertificate
}

// maxEndpointsPerDiagnosis limits how many of a cluster's endpoints a diagnosis
// examines.
const maxEndpointsPerDiagnosis = 100

// diagnoseClosedPort refines the cause in f when the endpoint's port is closed.
// If no endpoint of the cluster has ever accepted a connection, the targetPort
// is probably wrong. Otherwise, the application is down.
func (facts *Facts) diagnoseClosedPort(f *failures.Failure) {
	f.Cause = failures.PortClosed
	if facts.Host == nil || facts.Cluster == nil {
		return
	}
	f.Seen = facts.Host.LastConnected()
	if !f.Seen.IsZero() {
		f.Cause = failures.EndpointDown
		return
	}
	for i, h := range facts.Cluster.Hosts() {
		if i == maxEndpointsPerDiagnosis {
			return
		}
		if !h.LastConnected().IsZero() {
			f.Cause = failures.EndpointDown
			return
		}
	}
}
