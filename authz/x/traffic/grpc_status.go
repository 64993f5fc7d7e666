package traffic

import (
	"net/http"

	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// A loggedOutcome holds what a log entry shows of a response besides its status.
// That status is 200 for every gRPC call, even for one that a policy denied.
type loggedOutcome struct {
	grpcStatus string
	// hasDetails is true if the entry has response code details, which name a
	// policy's denial.
	hasDetails bool
	// These are both false if the log has no field for the upstream host.
	hasUpstream, lacksUpstream bool
}

// grpcPath matches /package.Service/Method and /Service/Method.
var grpcPath = lazyregexp.New(`^/((\w+\.)+\w+|[A-Z]\w*)/\w+$`)

// resolveGRPCStatus gives a rejected gRPC call the status of an HTTP request that
// was rejected for the same reason.
func (e *LogEntry) resolveGRPCStatus() {
	if e.Status != 0 && e.Status != http.StatusOK {
		return
	}
	switch normalizeKey(e.outcome.grpcStatus) {
	case "7", "permissiondenied":
		e.Status = http.StatusForbidden
	case "16", "unauthenticated":
		e.Status = http.StatusUnauthorized
	case "":
		e.inferGRPCStatus()
	}
}

// inferGRPCStatus is like resolveGRPCStatus, for an entry without a gRPC status.
func (e *LogEntry) inferGRPCStatus() {
	switch {
	case e.Status == 0 || e.Method != http.MethodPost:
	case e.WasDenied:
		e.Status = http.StatusForbidden
	case e.outcome.hasDetails || e.outcome.hasUpstream || !grpcPath().MatchString(e.Path):
	case e.outcome.lacksUpstream:
		// The proxy ended the call. It may have had another reason than a
		// policy, but the call is no evidence that the client is allowed.
		e.Status = http.StatusForbidden
	default:
		e.MayBeDeniedGRPC = true
	}
}
