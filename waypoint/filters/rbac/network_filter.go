package rbac

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	rules "github.com/gowaypoint/gowaypoint/authz/rbac"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// NewNetworkFilterCompiler returns the compiler for the network RBAC filter.
//
// The filter decides before the upstream connection is opened. Envoy decides at
// the client's first byte, by which time the server of a server-first protocol
// has already sent its greeting.
func NewNetworkFilterCompiler(o Options) filter.ConfigCompiler[filter.NetworkFilter] {
	o = o.withDefaults()
	return filter.ConfigCompiler[filter.NetworkFilter]{
		New: func(name string, config proto.Message) (filter.NetworkFilter, error) {
			c, ok := config.(*networkv3.RBAC)
			if !ok {
				return nil, fmt.Errorf("expected a network RBAC filter configuration, but got %T", config)
			}
			compiled, err := rules.FromNetwork(c)
			if err != nil {
				return nil, err
			}
			base := strings.TrimSuffix(compiled.StatPrefix, ".") + "."
			return &networkFilter{
					newRBACFilterCore(base, filter.Named(name), c, compiled, o), readsServerName(c),
				},
				nil
		},
	}
}

type networkFilter struct {
	commonRBACFilter
	needsServerName bool
}

// ReadsServerName implements [filter.SNIReader].
func (f *networkFilter) ReadsServerName() bool { return f.needsServerName }

func (f *networkFilter) ConfigWarnings() []string {
	notes := slices.Clone(f.Filter.Notes)
	if f.Shadow != nil && f.ShadowRulesStatPrefix != extAuthzStatPrefix {
		notes = append(notes,
			"shadow rules: results are counted in metrics but are not available to access logs as dynamic metadata")
	}
	return notes
}

// Connect evaluates the policies for the connection c. It returns nil if the
// connection is allowed.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.Enforced == nil && f.Shadow == nil {
		return nil
	}
	a := newConnQuery(c)
	defer a.release()
	if f.Shadow != nil {
		f.evaluateShadow(a, &f.policySets, &c.Metadata, rules.NetworkNamespace, f.ShadowKeys)
	}
	if f.Enforced == nil {
		return nil
	}
	d, t := f.enforcedOutcomes.evaluateCounted(a)
	f.recordDecision(a, &f.policySets, &d, t, &c.Authz, c.LogFieldsToCollect)
	if d.Allowed {
		return nil
	}
	f.denialLogger.logDenial(a, t, cmp.Or(c.Authz.Detail, t.Reason())+telemetry.TCPDenialHint, nil)
	return &filter.Denial{TerminationDetails: d.Details, CloseDelay: f.DelayDeny}
}
