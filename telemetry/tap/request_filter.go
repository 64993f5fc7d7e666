package tap

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// A Filter selects the requests that a subscriber to the live request feed (a
// [Watcher]) receives. A request must match all fields, and an empty field
// matches every request. Only Path is case-sensitive.
type Filter struct {
	// Service is a substring of the host name of the called Service or of its
	// backend, or a name such as NAMESPACE/NAME, Service/NAMESPACE/NAME or HOST:PORT.
	// Client is a substring of the client's identity or address, or its service
	// account as NAMESPACE/ACCOUNT.
	Service, Client string
	// Path is a prefix of the original or the rewritten path. For a request that a
	// [Recent] has kept, its query is ignored.
	Path string
	// Status is a status code such as "503", a class such as "5xx", "denied"
	// for requests denied by policy, "failed" for all unsuccessful requests, or
	// "dry-run" for those that a dry run would deny. It can list several, separated
	// by commas or spaces, of which one must match.
	Status string
	// Cause is the name of a failure cause, such as "no_endpoints". It also
	// matches a failure that was retried or that failed open.
	Cause string
	// Exact makes Service the whole host name of the called Service, and Client the
	// whole identity or address.
	Exact bool
}

// Check returns an error unless each item of f.Status is a status code such as
// "503", a status class such as "5xx", "denied", "failed" or "dry-run". It also
// returns an error if f.Cause is not the name of a cause, or if f.Service or f.Client
// names something that a request does not show.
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
	if names := CauseNames(); f.Cause != "" && !slices.Contains(names, strings.ToLower(f.Cause)) {
		return fmt.Errorf("invalid cause %q: must be one of %s", f.Cause, strings.Join(names, ", "))
	}
	for status := range f.statuses() {
		if !isValidStatus(status) {
			return fmt.Errorf("invalid status %q: must be a status code such as 503, a class such as 5xx, denied, failed or dry-run",
				status)
		}
	}
	return nil
}

// statuses returns the items of f.Status in lower case.
func (f Filter) statuses() iter.Seq[string] {
	return strings.FieldsFuncSeq(strings.ToLower(f.Status), func(r rune) bool { return r == ',' || r == ' ' })
}

func isValidStatus(status string) bool {
	if status == statusFilterDenied || status == statusFilterFailed || status == statusFilterDryRun {
		return true
	}
	if class, isClass := strings.CutSuffix(status, "xx"); isClass {
		status = class + "00"
	}
	// Match compares text, so a sign or a leading zero would never match.
	n, err := strconv.Atoi(status)
	return err == nil && len(status) == 3 && n >= 100 && n <= 999
}

const (
	statusFilterDenied = "denied"
	statusFilterFailed = "failed"
	statusFilterDryRun = "dry-run"
)

// AsksForDryRun reports whether f.Status names the requests that a dry run would deny.
func (f Filter) AsksForDryRun() bool {
	return slices.Contains(slices.Collect(f.statuses()), statusFilterDryRun)
}

// A result holds what [Filter.Status] tests.
type result struct {
	status                    int
	denied, failed, wouldDeny bool
}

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
		(f.matchIdentity(r.PeerPrincipal) || f.matchAddress(r.DownstreamRemote.Addr().String())) &&
		f.matchStatus(result{r.ResponseCode, r.Denied(), failed, r.WouldBeDenied()}) &&
		f.matchCause(r.Failure, r.Tolerated)
}

// matchEntry is like Match, for a request that a [Recent] has kept.
func (f Filter) matchEntry(e *entry) bool {
	r := &e.request
	outcome := result{
		status:    r.Status,
		denied:    r.Verdict == "denied",
		failed:    !e.isDryRun,
		wouldDeny: e.isDryRun,
	}
	return f.matchService(r.Port, r.Service, r.Backend) &&
		(f.matchKeptPath(r.Path) || f.matchKeptPath(r.RewrittenPath)) &&
		(f.matchIdentity(r.Client) || f.matchAddress(r.ClientIP)) &&
		f.matchStatus(outcome) &&
		f.matchCause(e.failure, e.tolerated)
}

// matchKeptPath also finds a path that was pasted whole, with the query and the
// credentials that a [Recent] does not keep.
func (f Filter) matchKeptPath(path string) bool {
	return strings.HasPrefix(path, f.Path) || (path != "" && path == redact.Path(f.Path))
}

func containsFold(s, part string) bool {
	return part == "" || strings.Contains(strings.ToLower(s), strings.ToLower(part))
}

func (f Filter) matchService(port uint16, called, backend string) bool {
	if f.Exact {
		return f.Service == "" || f.Service == called
	}
	return slices.ContainsFunc([]string{called, backend}, func(host string) bool {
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

func (f Filter) matchAddress(address string) bool {
	if f.Exact {
		return f.Client == address
	}
	return containsFold(address, f.Client)
}

func (f Filter) matchIdentity(identity string) bool {
	if f.Exact {
		return f.Client == "" || f.Client == identity
	}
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
	return f.Cause == "" || (failure != nil && strings.EqualFold(failure.Cause.String(), f.Cause)) ||
		(tolerated != nil && strings.EqualFold(tolerated.Cause.String(), f.Cause))
}

func (f Filter) matchStatus(r result) bool {
	isEmpty := true
	for want := range f.statuses() {
		if r.is(want) {
			return true
		}
		isEmpty = false
	}
	return isEmpty
}

// is reports whether r is want, an item of [Filter.Status].
func (r result) is(want string) bool {
	switch want {
	case statusFilterDenied:
		return r.denied
	case statusFilterFailed:
		return r.denied || r.failed
	case statusFilterDryRun:
		return r.wouldDeny
	}
	code := strconv.Itoa(r.status)
	class, isClass := strings.CutSuffix(want, "xx")
	return code == want || (isClass && strings.HasPrefix(code, class))
}
