package tap

import (
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A Request summarizes a completed HTTP request or TCP session. Its JSON keys
// are a stable interface. Strings are truncated to 512 bytes.
type Request struct {
	At time.Time `json:"at"` // when the first byte arrived
	// Method, Path, Host and Protocol are empty for a TCP session.
	Method   string `json:"method,omitempty"`
	Path     string `json:"path,omitempty"`
	Host     string `json:"host,omitempty"`
	Protocol string `json:"protocol,omitempty"`
	// Client is the client's identity, or its IP address if it has no identity.
	Client string `json:"client"`
	// Service and Port are those that the client called.
	Service string `json:"service"`
	Port    uint16 `json:"port"`
	Route   string `json:"route,omitempty"`
	// Backend is the Service that the route sent the request to, and
	// RewrittenPath is the path that it sent. Each is empty if the route did
	// not change it.
	Backend       string `json:"backend,omitempty"`
	RewrittenPath string `json:"rewritten_path,omitempty"`
	// RespondedBy is "application" or "waypoint". It is empty if there was no
	// HTTP response.
	RespondedBy string `json:"responded_by,omitempty"`
	// Endpoint is the upstream endpoint of the last attempt.
	Endpoint string `json:"endpoint,omitempty"`
	// Status is the HTTP status, or 0 if no response was sent. GRPCStatus is
	// nil if there is no gRPC status.
	Status     int     `json:"status"`
	GRPCStatus *int    `json:"grpc_status,omitempty"`
	Flags      string  `json:"flags,omitempty"`
	Millis     float64 `json:"ms"`
	Received   uint64  `json:"received"` // body bytes received from the client
	Sent       uint64  `json:"sent"`     // body bytes sent to the client
	// Verdict is the authorization decision, "allowed" or "denied". It is empty
	// if no policy was evaluated. Policy names the policy that made the
	// decision.
	Verdict string `json:"verdict,omitempty"`
	Policy  string `json:"policy,omitempty"`
	// Cause is the name of the failure cause, if the request failed.
	Cause string `json:"cause,omitempty"`
	// Reason explains why the request was denied or why it failed.
	Reason string `json:"reason,omitempty"`
	// LookAt is a troubleshooting hint for a failed request.
	LookAt string `json:"look_at,omitempty"`
	ID     string `json:"id,omitempty"`
	Trace  string `json:"trace,omitempty"`
}

func newRequestSummary(r *telemetry.Record) *Request {
	took, _ := r.Duration.Get()
	out := &Request{
		At: r.Start, Method: truncatedCopy(r.Method), Path: truncatedCopy(r.OriginalPath()),
		Host: truncatedCopy(r.Authority), Protocol: string(r.Protocol),
		Client: truncatedCopy(r.PeerPrincipal), Service: truncatedCopy(r.CalledService()),
		Backend: truncatedCopy(r.BackendService()), Port: r.DownstreamLocal.Port(), Route: truncatedCopy(r.RouteName),
		Endpoint: truncatedCopy(r.UpstreamHost), Status: r.ResponseCode, Millis: float64(took.Microseconds()) / 1000,
		Received: r.BytesReceived, Sent: r.BytesSent, ID: truncatedCopy(r.RequestID), Trace: truncatedCopy(r.TraceID),
	}
	if r.Path != r.OriginalPath() {
		out.RewrittenPath = truncatedCopy(r.Path)
	}
	if r.ResponseCode != 0 {
		out.RespondedBy = "waypoint"
		if r.FromApplication() {
			out.RespondedBy = "application"
		}
	}
	if out.Client == "" {
		out.Client = r.DownstreamRemote.Addr().String()
	}
	if code, ok := r.GRPCStatus.Code(); ok && r.GRPC {
		out.GRPCStatus = &code
	}
	if r.Flags != 0 {
		out.Flags = r.Flags.String()
	}
	if r.Authz.Verdict != nil {
		out.Verdict, out.Policy = r.Authz.Result(), truncatedCopy(r.Authz.Policy)
		if !r.Authz.Allowed {
			out.Reason = truncatedCopy(r.Authz.Reason())
		}
	}
	if f := r.Failure; f != nil {
		out.Cause, out.Reason, out.LookAt = f.Cause.String(), f.Reason(), f.Hint()
	}
	return out
}
