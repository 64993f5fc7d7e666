package tap

import (
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// Request is a request, or a TCP session, that is over. Its JSON names are an interface. Texts are cut at 512 bytes.
type Request struct {
	At time.Time `json:"at"` // of its first byte
	// Method, Path, Host and Protocol are empty of a TCP session.
	Method   string `json:"method,omitempty"`
	Path     string `json:"path,omitempty"`
	Host     string `json:"host,omitempty"`
	Protocol string `json:"protocol,omitempty"`
	// Client is its identity, or its address if it has none.
	Client string `json:"client"`
	// Service and Port are those that the client called.
	Service string `json:"service"`
	Port    uint16 `json:"port"`
	Route   string `json:"route,omitempty"`
	// Backend is the Service that the route sent the request to, and RewrittenPath
	// is the path that it sent. Each is empty if the route did not change it.
	Backend       string `json:"backend,omitempty"`
	RewrittenPath string `json:"rewritten_path,omitempty"`
	// RespondedBy is "application" or "waypoint". It is empty if there was no HTTP
	// response.
	RespondedBy string `json:"responded_by,omitempty"`
	// Endpoint is the last one that was tried.
	Endpoint string `json:"endpoint,omitempty"`
	// Status is 0 where none was sent; GRPCStatus is absent where there is none.
	Status     int     `json:"status"`
	GRPCStatus *int    `json:"grpc_status,omitempty"`
	Flags      string  `json:"flags,omitempty"`
	Millis     float64 `json:"ms"`
	Received   uint64  `json:"received"` // bytes of the body from the client
	Sent       uint64  `json:"sent"`     // and to it
	// Verdict is what policy said: allowed, denied, or nothing where there is none. Policy is the one that decided.
	Verdict string `json:"verdict,omitempty"`
	Policy  string `json:"policy,omitempty"`
	// Cause is the name of the cause, if it failed.
	Cause string `json:"cause,omitempty"`
	// Reason is why it was denied, or why it failed.
	Reason string `json:"reason,omitempty"`
	// LookAt says where the cause of a failure is to be found.
	LookAt string `json:"look_at,omitempty"`
	ID     string `json:"id,omitempty"`
	Trace  string `json:"trace,omitempty"`
}

func newRequest(r *telemetry.Record) *Request {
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
		out.Cause, out.Reason, out.LookAt = f.Cause.String(), f.Reason(), f.LookAt()
	}
	return out
}
