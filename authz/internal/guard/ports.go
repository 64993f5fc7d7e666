package guard

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/memo"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// A PortWarning tells the owner of a server, once, that a rule lists other ports
// than the server's. Policies for a waypoint list the Service's ports, so such a
// DENY may never apply. The zero value is ready for concurrent use.
type PortWarning struct{ logged atomic.Bool }

// A portMismatch is the result of checking one policy set for one port. It is kept
// with the set, because some routers create their middleware for each request.
type portMismatch struct {
	rule     string // the first that lists only other ports, or ""
	loggedTo atomic.Pointer[slog.Logger]
}

// Check logs the warning if a rule of chain lists ports, but not port. A port of 0
// is unknown, and policies fail closed for it. If log is nil, Check uses
// [slog.Default].
func (w *PortWarning) Check(ctx context.Context, log *slog.Logger, chain authz.Chain, port uint16) {
	if port == 0 || w.logged.Load() {
		return
	}
	log = cmp.Or(log, slog.Default())
	for _, stage := range chain {
		for _, set := range [...]*authz.PolicySet{stage.Enforced, stage.Shadow} {
			if set == nil {
				continue
			}
			m := findPortMismatch(set, port)
			if m.rule != "" && !w.logged.Swap(true) && m.loggedTo.Swap(log) != log {
				log.WarnContext(ctx, "a rule lists ports, but not this server's; set Options.Port to the Service's port",
					"rule", m.rule, "port", port)
			}
		}
	}
}

func findPortMismatch(set *authz.PolicySet, port uint16) *portMismatch {
	known, ok := memo.Of(set).Load(port)
	if ok {
		return known.(*portMismatch)
	}
	m := &portMismatch{}
	contains := func(p *authz.DestinationPort) bool { return p.From <= uint32(port) && uint32(port) < p.To }
	for _, rule := range set.Rules(true) {
		if ports := listedPorts(rule); len(ports) > 0 && !slices.ContainsFunc(ports, contains) {
			source, _ := authz.ParseSource(rule.Policy.Name)
			m.rule = cmp.Or(reasontext.RuleName(rule.Policy.Name, source), "(unnamed)")
			break
		}
	}
	known, _ = memo.Of(set).LoadOrStore(port, m)
	return known.(*portMismatch)
}

// DependsOnPort reports whether chain would decide r differently if it had another
// destination port.
func DependsOnPort(chain authz.Chain, r *authz.Request) bool {
	// Decisions can change only at the ends of a listed range.
	ports := map[uint16]bool{1: true}
	for _, stage := range chain {
		for _, rule := range slices.Concat(stage.Enforced.Rules(true), stage.Shadow.Rules(true)) {
			for _, p := range listedPorts(rule) {
				ports[uint16(p.From)] = true
				ports[uint16(p.To)] = true
			}
		}
	}
	allowed := AuthorizeRequest(chain, r).Allowed
	other := *r
	for port := range ports {
		other.Destination = netip.AddrPortFrom(r.Destination.Addr(), port)
		if AuthorizeRequest(chain, &other).Allowed != allowed {
			return true
		}
	}
	return false
}

// listedPorts returns the ports that rule requires or excludes.
func listedPorts(rule authz.Rule) (ports []*authz.DestinationPort) {
	var visit func(clauses ...authz.Clause)
	visit = func(clauses ...authz.Clause) {
		for _, clause := range clauses {
			switch c := clause.(type) {
			case authz.And:
				visit(c...)
			case authz.Or:
				visit(c...)
			case *authz.Not:
				visit(c.Clause)
			case *authz.DestinationPort:
				ports = append(ports, c)
			}
		}
	}
	visit(rule.Policy.Permissions...)
	visit(rule.Policy.Principals...)
	return ports
}
