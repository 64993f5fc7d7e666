package differential

import (
	"context"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/reference"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/shrink"
)

// Shrink replaces the failure's policy set and request with the smallest ones
// it finds for which package authz and Envoy still differ on the same
// connection.
func (we *MismatchWithEnvoy) Shrink(ctx context.Context, e *reference.Envoy) error {
	p, err := shrink.Shrink(shrink.PolicyRequestPair{PolicySet: we.PolicySet, Request: we.Request}, policySetsPerBatch,
		func(candidates []shrink.PolicyRequestPair) (int, error) {
			i, description, err := firstDifference(ctx, e, we.ConnSettings, candidates)
			if i >= 0 {
				we.Description = description
			}
			return i, err
		})
	we.PolicySet = p.PolicySet
	we.Request = p.Request
	return err
}

func firstDifference(
	ctx context.Context, e *reference.Envoy, c *pair.ConnSettings, candidates []shrink.PolicyRequestPair,
) (int, string, error) {
	var sets []*pair.ChainPolicies
	var queries []reference.Query
	compiled := make([]*pair.CompiledPolicySet, len(candidates))
	for i, p := range candidates {
		var err error
		if compiled[i], err = p.PolicySet.Compile(); err != nil {
			return -1, "", err
		}
		sets = append(sets, p.PolicySet)
		queries = append(queries, reference.Query{PolicySet: i, Request: p.Request})
	}
	if err := e.LoadPolicySets(ctx, sets); err != nil {
		return -1, "", err
	}
	first, description := -1, ""
	err := e.RunQueries(ctx, c, queries, func(q reference.Query, reply *reference.Reply) {
		r := newReport()
		r.compareEnvoyReply(c, e.Port(c.Listener), sets[q.PolicySet], compiled[q.PolicySet], q.Request, reply)
		if len(r.Failures) > 0 && first < 0 {
			first = q.PolicySet
			description = r.Failures[0].Description
		}
	})
	return first, description, err
}

// FormatFixture returns the failure as a text fixture for authz/rbac.
// listenPort is the port of the connection's listener.
func (we *MismatchWithEnvoy) FormatFixture(listenPort uint16) string {
	view, _ := we.Request.ToAuthzRequest(we.ConnSettings, listenPort)
	return formatFixture(we.PolicySet, we.Request, view)
}

// ShrinkTCP reduces the policy set and request of a failed TCP comparison to
// the smallest ones it finds for which package authz and Envoy still differ.
// Unlike [MismatchWithEnvoy.Shrink], it starts a new Envoy for each round.
func (we *MismatchWithEnvoy) ShrinkTCP(ctx context.Context) error {
	p, err := shrink.Shrink(shrink.PolicyRequestPair{PolicySet: we.PolicySet, Request: we.Request}, policySetsPerBatch,
		func(candidates []shrink.PolicyRequestPair) (int, error) {
			var sets []*pair.ChainPolicies
			var sessions []reference.TCPSession
			for i, p := range candidates {
				sets = append(sets, p.PolicySet)
				sessions = append(sessions,
					reference.TCPSession{PolicySetIndex: i, Conn: we.ConnSettings, Request: p.Request})
			}
			outcomes, err := reference.RunTCPSessions(ctx, sets, sessions)
			if err != nil {
				return -1, err
			}
			for i, p := range candidates {
				compiled, err := p.PolicySet.Compile()
				if err != nil {
					return -1, err
				}
				r := newReport()
				view, _ := p.Request.ToAuthzRequest(we.ConnSettings, 0)
				r.recordComparison(p.PolicySet, compiled, p.Request, we.ConnSettings, view,
					outcomes[i])
				if len(r.Failures) > 0 {
					we.Description = r.Failures[0].Description
					return i, nil
				}
			}
			return -1, nil
		})
	we.PolicySet = p.PolicySet
	we.Request = p.Request
	return err
}
