package tap

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/istioname"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// A Filter selects the requests that a subscriber to the live request feed (a
// [Watcher]) receives. A request must match all fields, and an empty field
// matches every request.
type Filter struct {
	// Service is a substring of the host name of the called Service or of its
	// backend, or a name such as NAMESPACE/NAME, Service/NAMESPACE/NAME or HOST:PORT.
	// Client is a substring of the client's identity or address, or its service
	// account as NAMESPACE/ACCOUNT.
	Service, Client string
	// Path is a prefix of the original or the rewritten path.
	Path string
	// Status is a status code such as "503", a class such as "5xx", "denied"
	// for requests denied by policy, or "failed" for all unsuccessful requests.
	Status string
	// Cause is the name of a failure cause, such as "no_endpoints". It also
	// matches a failure that was retried or that failed open.
	Cause string
}

// Check returns an error unless f.Status is empty, a status code such as "503",
// a status class such as "5xx", "denied" or "failed". It also returns an error
// if f.Cause is not the name of a cause, or if f.Service or f.Client names something
// that a request does not show.
func (f Filter) Check() error {
	d, ok := istioname.ParseDestination(f.Service)
	if prefix, name, found := strings.Cut(f.Service, "/"); found && (!ok || d.Kind != "Service") &&
		(prefix == "" || name == "" || strings.Contains(name, "/") || prefix != strings.ToLower(prefix)) {
		if d.Kind == "ServiceEntry" {
			return fmt.Errorf("invalid service %q: a request does not show its ServiceEntry; name one of its spec.hosts", f.Service)
		}
		return fmt.Errorf("invalid service %q: must be NAMESPACE/NAME, Service/NAMESPACE/NAME or a part of a host name", f.Service)
	}
	if account, object := istioname.ParseClient(f.Client); object.Kind == "Workload" && account.Name == "" &&
		!strings.Contains(f.Client, "/sa") && !strings.Contains(f.Client, "/ns") {
		return fmt.Errorf("invalid client %q: a request does not show its workload; name the service account as NAMESPACE/ACCOUNT", f.Client)
	}
	if names := CauseNames(); f.Cause != "" && !slices.Contains(names, f.Cause) {
		return fmt.Errorf("invalid cause %q: must be one of %s", f.Cause, strings.Join(names, ", "))
	}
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

// CauseNames returns the valid values of [Filter.Cause], sorted.
func CauseNames() []string {
	names := make([]string, failures.NumCauses)
	for i := range names {
		names[i] = failures.Cause(i).String()
	}
	slices.Sort(names)
	return names
}

// Match reports whether the request or TCP session r passes the filter.
func (f Filter) Match(r *telemetry.Record) bool {
	failed := r.Failure != nil || r.Tolerated != nil || r.Flags != 0 || r.ResponseCode >= 400 ||
		(r.Protocol != "" && r.ResponseCode == 0)
	return f.matchService(r.DownstreamLocal.Port(), r.CalledService(), r.BackendService()) &&
		(strings.HasPrefix(r.Path, f.Path) || strings.HasPrefix(r.OriginalPath(), f.Path)) &&
		(f.matchIdentity(r.PeerPrincipal) || containsFold(r.DownstreamRemote.Addr().String(), f.Client)) &&
		f.matchStatus(r.ResponseCode, r.Denied(), failed) &&
		f.matchCause(r.Failure, r.Tolerated)
}

// matchEntry is like Match, for a request that a [Recent] has kept.
func (f Filter) matchEntry(e *entry) bool {
	r := &e.request
	return f.matchService(r.Port, r.Service, r.Backend) &&
		(strings.HasPrefix(r.Path, f.Path) || strings.HasPrefix(r.RewrittenPath, f.Path)) &&
		(f.matchIdentity(r.Client) || containsFold(r.ClientIP, f.Client)) &&
		f.matchStatus(r.Status, r.Verdict == "denied", true) &&
		f.matchCause(e.failure, e.tolerated)
}

func containsFold(s, part string) bool {
	return part == "" || strings.Contains(strings.ToLower(s), strings.ToLower(part))
}

func (f Filter) matchService(port uint16, hosts ...string) bool {
	return slices.ContainsFunc(hosts, func(host string) bool {
		if containsFold(host, f.Service) {
			return true
		}
		want, _ := istioname.ParseDestination(f.Service)
		if want.Port != 0 && want.Port != port {
			return false
		}
		if want.Host != "" {
			return containsFold(host, want.Host)
		}
		if want.Kind != "Service" { // a namespace may be named "gateway"
			want.Namespace, _, _ = strings.Cut(f.Service, "/")
		}
		got, _ := istioname.ParseDestination(host)
		return got.Name != "" && got.Name == want.Name && (want.Namespace == "" || got.Namespace == want.Namespace)
	})
}

func (f Filter) matchIdentity(identity string) bool {
	if containsFold(identity, f.Client) {
		return true
	}
	account, object := istioname.ParseClient(f.Client)
	p, _ := istioname.ParsePrincipal(identity)
	return (account.Name != "" && p.Namespace == account.Namespace && p.ServiceAccount == account.Name) ||
		(object.Kind == "Namespace" && p.Namespace == object.Name) ||
		(object.Kind == "ServiceAccount" && p.ServiceAccount == object.Name)
}

func (f Filter) matchCause(failure, tolerated *failures.Failure) bool {
	return f.Cause == "" || (failure != nil && failure.Cause.String() == f.Cause) ||
		(tolerated != nil && tolerated.Cause.String() == f.Cause)
}

func (f Filter) matchStatus(status int, denied, failed bool) bool {
	switch f.Status {
	case "":
		return true
	case statusFilterDenied:
		return denied
	case statusFilterFailed:
		return denied || failed
	}
	code := strconv.Itoa(status)
	class, isClass := strings.CutSuffix(strings.ToLower(f.Status), "xx")
	return code == f.Status || (isClass && strings.HasPrefix(code, class))
}
