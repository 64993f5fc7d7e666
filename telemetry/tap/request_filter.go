package tap

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A Filter selects the requests that a subscriber to the live request feed (a
// [Watcher]) receives. A request must match all fields, and an empty field
// matches every request.
type Filter struct {
	// Service is a substring of the host name of the called Service or of its
	// backend. Client is a substring of the client's identity or address.
	Service, Client string
	// Path is a prefix of the original or the rewritten path.
	Path string
	// Status is a status code such as "503", a class such as "5xx", "denied"
	// for requests denied by policy, or "failed" for all unsuccessful requests.
	Status string
	// Cause is the name of a failure cause, such as "no_endpoints".
	Cause string
}

// Check returns an error unless f.Status is empty, a status code such as "503",
// a status class such as "5xx", "denied" or "failed".
func (f Filter) Check() error {
	if f.Status == "" || f.Status == statusFilterDenied || f.Status == statusFilterFailed {
		return nil
	}
	code := f.Status
	if class, isClass := strings.CutSuffix(strings.ToLower(code), "xx"); isClass {
		code = class + "00"
	}
	// Match compares text, so a sign or a leading zero would never match.
	if n, err := strconv.Atoi(code); err == nil && len(code) == 3 && n >= 100 && n <= 999 {
		return nil
	}
	return fmt.Errorf("invalid status %q: must be a status code such as 503, a class such as 5xx, denied or failed",
		f.Status)
}

const (
	statusFilterDenied = "denied"
	statusFilterFailed = "failed"
)

// Match reports whether the request or TCP session r passes the filter.
func (f Filter) Match(r *telemetry.Record) bool {
	return (containsFold(r.CalledService(), f.Service) || containsFold(r.BackendService(), f.Service)) &&
		(strings.HasPrefix(r.Path, f.Path) || strings.HasPrefix(r.OriginalPath(), f.Path)) &&
		(containsFold(r.PeerPrincipal, f.Client) || containsFold(r.DownstreamRemote.Addr().String(), f.Client)) &&
		f.matchesStatus(r) &&
		(f.Cause == "" || r.Failure != nil && r.Failure.Cause.String() == f.Cause)
}

func containsFold(s, part string) bool {
	return part == "" || strings.Contains(strings.ToLower(s), strings.ToLower(part))
}

func (f Filter) matchesStatus(r *telemetry.Record) bool {
	isDenied := r.Authz.Verdict != nil && !r.Authz.Allowed
	switch f.Status {
	case "":
		return true
	case statusFilterDenied:
		return isDenied
	case statusFilterFailed:
		return isDenied || r.Failure != nil || r.Flags != 0 || r.ResponseCode >= 400 ||
			r.Protocol != "" && r.ResponseCode == 0
	}
	code := strconv.Itoa(r.ResponseCode)
	class, isClass := strings.CutSuffix(strings.ToLower(f.Status), "xx")
	return code == f.Status || isClass && strings.HasPrefix(code, class)
}
