package exchange

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// An attempt holds the state for one try at sending a request to an upstream
// endpoint. Retries reuse the same value. It contains the outgoing request and
// the upstream's response, but not the client's stream. [exchange.waitForRetry]
// decides whether to retry.
type forwarder struct {
	forwardState
	retry     retryState
	deadlines deadlines
	body      requestBody

	req  message.Head
	resp message.Head
	rec  telemetry.Record
}

// forwardState holds the plain fields used to send a request upstream, such as
// the route and cluster. None of them needs cleanup. They are grouped in one
// struct so that a single assignment can zero them for the next request.
type forwardState struct {
	proxy   *Proxy
	route   *route.Route
	cluster *cluster.Cluster
	// poolKey restricts which upstream connections may carry the request.
	poolKey      *cluster.PoolKey
	attemptIndex uint32        // number of earlier attempts
	lease        cluster.Lease // the upstream connection in use
}

// release clears the upstream attempt a so that another request can reuse it.
// Allocated buffers are kept.
func (a *forwarder) release() {
	a.deadlines.release()
	a.retry.release()
	if !a.body.none {
		a.body.release()
	}
	a.body.none = false
	a.req.Reset()
	a.resp.Reset()
	a.rec = telemetry.Record{}
	a.forwardState = forwardState{}
}

// pickHost selects the endpoint for the next attempt, stores it in the
// telemetry record and counts the request against the circuit breaker.
func (a *forwarder) pickHost(pick *cluster.PickContext) (*cluster.Host, *failure) {
	a.rec.Attempts = int(a.attemptIndex) + 1
	pick.TriedHosts, pick.ExcludedPriorities = a.retry.triedHosts, a.retry.priorities.nextExcludedPriorities()
	host, err := a.cluster.PickHost(pick)
	switch n, unknown := errors.AsType[*cluster.DNSNameError](err); {
	case unknown && n.IsDNSCacheOverflow:
		return nil, &failure{endReason: endReasonDNSCacheOverflow, err: n}
	case unknown:
		return nil, &failure{
			endReason: endReasonDNSFailure, transportReason: n.Error(), err: n,
		}
	case err != nil:
		return nil, &failure{endReason: endReasonNoHealthyUpstream}
	}
	endpoint := host.Endpoint()
	a.retry.priorities.recordAttempt(endpoint.Priority)
	if a.retry.policy.SkipPreviousHosts {
		a.retry.triedHosts = append(a.retry.triedHosts, host)
	}
	a.recordEndpoint(endpoint)
	if a.route.Forward.AutoHostRewrite && endpoint.Hostname != "" { // auto_host_rewrite
		a.req.Authority = endpoint.Hostname
	}
	if !host.TryBeginRequest() {
		return nil, &failure{
			endReason: endReasonConnPoolOverflow, breaker: diagnosis.MaxRequestsSetting,
		}
	}
	return host, nil
}

// recordEndpoint stores ep as the upstream host in the request's telemetry
// record. On a retry, it first moves the previous host to the record's list of
// earlier hosts, provided that the proxy had connected to that host.
func (a *forwarder) recordEndpoint(ep *compiled.Endpoint) {
	r := &a.rec
	if l := r.Link; l != nil {
		r.EarlierHosts += r.UpstreamHost + ","
		r.EarlierLinks += strconv.FormatUint(l.ID, 10) + ","
		r.Link = nil
	}
	r.UpstreamHost, r.UpstreamAddress = ep.DisplayName, ep.Address
	r.Destination = a.proxy.LookupPeer(ep, nil)
}

// connect reserves a stream to the given host on a pooled or new connection,
// and returns nil on success. version is the downstream HTTP version, for
// clusters that use the downstream protocol.
func (a *forwarder) connect(host *cluster.Host, version message.Version) *failure {
	timing := &a.rec.Timing
	timing.PoolWait = telemetry.At(a.deadlines.elapsed())
	timing.PoolReady = timing.PoolWait
	var ok bool
	if a.lease, ok = host.TryAcquireStream(version, a.poolKey); !ok {
		var err error
		if a.lease, err = a.dial(host, version); err != nil {
			if a.deadlines.expiredTimeout() == endReasonRouteTimeout {
				// The handshake may take longer than any request can wait.
				host.Preconnect(version, a.poolKey)
			}
			return a.classifyDialError(host, err)
		}
		timing.PoolReady = telemetry.At(a.deadlines.elapsed())
		if a.lease.IsNewConn {
			timing.ConnectStart, timing.ConnectEnd = timing.PoolWait, timing.PoolReady
			if a.lease.ConnTelemetry.TLS != nil {
				timing.HandshakeEnd = timing.ConnectEnd
			}
		}
	}
	host.ReportOutcome(cluster.OutcomeConnected)
	if peerInfo := a.lease.PeerInfo(); peerInfo != nil {
		a.rec.Destination = a.proxy.LookupPeer(host.Endpoint(), peerInfo)
	}
	a.rec.Link = a.lease.ConnTelemetry
	a.rec.UpstreamProtocol = telemetry.Protocol(a.lease.Stream.Version().String())
	return nil
}

// dial waits for a connection to host. A client reset or a timeout cancels the
// wait.
func (a *forwarder) dial(host *cluster.Host, version message.Version) (cluster.Lease, error) {
	defer a.deadlines.markClockStale()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if !a.deadlines.onAbort(cancel) {
		return cluster.Lease{}, &cluster.ConnectError{Step: "dial", Err: context.Canceled}
	}
	defer a.deadlines.onAbort(nil)
	return host.AcquireStream(ctx, version, a.poolKey)
}

// classifyDialError converts a connection error to a failure. It reports the
// error to outlier detection if host is at fault.
func (a *forwarder) classifyDialError(host *cluster.Host, err error) *failure {
	f := &failure{
		endReason: endReasonConnectFailure, transportReason: cluster.TransportFailureReason(err),
		host: host, err: err,
	}
	if ce, ok := errors.AsType[*cluster.ConnectError](err); ok && ce.TimedOut {
		f.endReason = endReasonConnectTimeout
	}
	switch expired := a.deadlines.expiredTimeout(); {
	case expired != nil:
		return &failure{endReason: expired}
	case errors.Is(err, cluster.ErrOverflow):
		return &failure{
			endReason: endReasonConnPoolOverflow, breaker: diagnosis.MaxPendingSetting,
		}
	case a.deadlines.clientAborted():
	case errors.Is(err, cluster.ErrHostUnreachable):
		f.endpointUnresponsive = true
	default:
		host.ReportOutcome(cluster.OutcomeConnectFailed)
	}
	return f
}

// sendRequest writes the request headers and the part of the body that has
// arrived to the upstream. A separate goroutine forwards the rest of the body.
func (a *forwarder) sendRequest() *failure {
	up, none := a.lease.Stream, a.body.none
	wire, head := sentHeaderSize(&a.req, up.Version())
	a.rec.Timing.UpstreamFirstTx = a.rec.Timing.PoolReady
	a.rec.UpstreamWireBytesSent += wire
	a.rec.UpstreamHeaderBytesSent += head
	if a.route.VirtualHost != nil && a.route.VirtualHost.AttemptCountInRequest {
		a.req.Fields.Set(header.XEnvoyAttemptCount, strconv.Itoa(int(a.attemptIndex)+1))
	}
	err := up.WriteHead(&a.req, none && a.req.Upgrade == "")
	switch {
	case none || a.req.Upgrade != "":
		if err == nil {
			err = up.Flush()
		}
		a.deadlines.markRequestComplete(a.deadlines.elapsed())
	case err == nil:
		err = a.body.send(up)
	}
	if err == nil {
		return nil
	}
	a.proxy.Logger.Debug("failed to send the complete request upstream", "endpoint", a.rec.UpstreamHost, "error", err)
	return a.classifySendError(err)
}

// classifySendError examines an error from sending a request upstream. It
// returns a failure if the endpoint cannot have received anything, so that no
// response will arrive. That is the case if the upstream protocol cannot
// express the headers or the upgrade, or if the connection accepts no more
// streams.
//
// It returns nil for a transport error. The endpoint may have responded and
// closed its side before reading the whole request, so the caller must still
// try to read a response.
func (a *forwarder) classifySendError(err error) *failure {
	switch r, reset := errors.AsType[*message.ResetError](err); {
	case a.deadlines.expiredTimeout() != nil || a.deadlines.clientAborted():
		return nil
	case reset && r.IsRefusedStream():
		// A GOAWAY arrived after the connection was picked and before the
		// headers were sent.
		return &failure{endReason: endReasonRefusedStream, requestNotSent: r.ConnLost}
	case reset:
		return nil
	}
	a.lease.Stream.Reset(message.Cancel)
	return &failure{
		endReason: endReasonUnsendableRequest, transportReason: err.Error(), err: err,
	}
}

// receiveHeaders waits for the next response headers and stores them in a.resp.
// Informational responses (100, 103) arrive first. end is true if the response
// has no body.
func (a *forwarder) receiveHeaders() (end bool, _ *failure) {
	up, h := a.lease.Stream, a.lease.Host
	end, err := up.ReadHead(&a.resp)
	a.deadlines.markClockStale()
	if err == nil {
		return end, nil
	}
	up.Reset(message.Cancel)
	f := a.classifyStreamError(err)
	if f.err == nil {
		f.err = err
	}
	f.host = h
	switch {
	case f.hasFlag(reasonIsStreamTimeout) && a.deadlines.requestDuration() == 0:
		// The request timed out waiting for the client, which must not get the
		// endpoint ejected.
	case f.endReason == endReasonUpstreamMaxDuration:
		// As in Envoy, a stream that reaches this limit does not count against
		// its endpoint.
	case f.hasFlag(reasonIsTimeout):
		h.ReportOutcome(cluster.OutcomeTimedOut)
		h.Stats.RequestsTimeout.Add(1)
		if f.endReason == endReasonRouteTimeout {
			h.Cluster().Stats.Timeouts.Add(1)
		}
	case f.hasFlag(reasonIsEndpointFault):
		// This excludes client disconnects, which are not the endpoint's fault.
		h.MarkResponsive()
		h.ReportOutcome(cluster.OutcomeConnectFailed)
		h.Stats.RequestsError.Add(1)
	}
	return false, f
}

// recordResponse stops the per-try timer and reports the response status to
// outlier detection and the endpoint's statistics.
func (a *forwarder) recordResponse() {
	if a.deadlines.perTryTimeout > 0 {
		a.deadlines.stopPerTryTimeout()
	}
	h := a.lease.Host
	status := a.resp.Status
	// As in Envoy, only a gRPC status in the headers counts. A server puts it
	// there when a call fails before its first message.
	if a.rec.GRPC {
		if text := a.resp.Fields.Value(header.GRPCStatus); text != "" {
			status = http.StatusInternalServerError
			if code, err := strconv.Atoi(text); err == nil {
				status = message.HTTPStatusFromGRPC(code)
			}
		}
	}
	h.ReportResponse(status)
	if status/100 == 5 {
		h.Stats.RequestsError.Add(1)
	} else {
		h.Stats.RequestsSuccess.Add(1)
	}
}

// classifyStreamError converts an error from the upstream stream to a failure.
func (a *forwarder) classifyStreamError(err error) *failure {
	if expired := a.deadlines.expiredTimeout(); expired != nil {
		return &failure{endReason: expired}
	}
	if a.deadlines.clientAborted() || a.body.errorReply.Load() != nil {
		return &failure{endReason: endReasonDownstreamAborted}
	}
	switch r, reset := errors.AsType[*message.ResetError](err); {
	case message.AsMalformed(err) != nil:
		return &failure{endReason: endReasonProtocolError, err: message.AsMalformed(err)}
	case reset && r.IsRefusedStream():
		return &failure{endReason: endReasonRefusedStream}
	case reset && r.ResetByPeer && a.lease.Stream.Version() != message.HTTP2:
		// HTTP/1.1 has no stream resets, so this is a reset of the enclosing
		// tunnel, which ends the connection. The endpoint did this
		// deliberately, so it is not a stale keep-alive connection.
		return &failure{endReason: endReasonConnTerminated}
	case reset && r.ResetByPeer:
		return &failure{endReason: endReasonRemoteReset}
	case reset && !r.ConnLost:
		return &failure{endReason: endReasonLocalReset}
	}
	return &failure{
		endReason: endReasonConnTerminated,
		staleConn: !a.lease.IsNewConn && !errors.Is(err, io.ErrUnexpectedEOF),
	}
}
