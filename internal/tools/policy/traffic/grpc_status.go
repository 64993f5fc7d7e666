package traffic

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// These repeat constants of net/http, which authz must not import.
const (
	statusOK           = 200
	statusUnauthorized = 401
	statusForbidden    = 403
)

// A loggedOutcome holds what a log entry shows of a response besides its status.
// That status is 200 for every gRPC call, even for one that a policy denied.
type loggedOutcome struct {
	grpcStatus string
	// details are the response code details, which name the filter that rejected
	// a call.
	details string
	// These are both false if the log has no field for the upstream host.
	hasUpstream, lacksUpstream bool
}

// grpcPath matches /package.Service/Method and /Service/Method.
var grpcPath = lazyregexp.New(`^/((\w+\.)+\w+|[A-Z]\w*)/\w+$`)

// resolveGRPCStatus gives a rejected gRPC call the status of an HTTP request that
// was rejected for the same reason. PERMISSION_DENIED and UNAUTHENTICATED count as
// rejections even if they came from the application.
func (e *LogEntry) resolveGRPCStatus() {
	if e.Status != 0 && e.Status != statusOK {
		return
	}
	switch normalizeKey(e.outcome.grpcStatus) {
	case "7", "permissiondenied":
		e.Status = statusForbidden
	case "16", "unauthenticated":
		e.Status = statusUnauthorized
	case "":
		e.inferGRPCStatus()
	}
}

// inferGRPCStatus is like resolveGRPCStatus, for an entry without a gRPC status.
func (e *LogEntry) inferGRPCStatus() {
	switch {
	case e.Status == 0 || e.Method != "POST":
	case e.WasDenied:
		e.Status = statusForbidden
	case strings.HasPrefix(e.outcome.details, "jwt_authn_access_denied"):
		e.Status = statusUnauthorized
	case e.outcome.details == "ext_authz_error":
		e.Status = statusForbidden
	case e.outcome.details != "" || e.outcome.hasUpstream || !grpcPath().MatchString(e.Path):
	case e.outcome.lacksUpstream:
		// The proxy ended the call. It may have had another reason than a
		// policy, but the call is no evidence that the client is allowed.
		e.Status = statusForbidden
	default:
		e.MayBeDeniedGRPC = true
	}
}
