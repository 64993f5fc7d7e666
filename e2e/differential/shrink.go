package differential

import (
	"context"

	"github.com/gowaypoint/gowaypoint/e2e/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/differential/reference"
	"github.com/gowaypoint/gowaypoint/e2e/differential/shrink"
)

// Shrink replaces the failure's pair with the smallest one it finds for which
// authz and Envoy still differ on the same connection.
func (f *Failure) Shrink(ctx context.Context, e *reference.Envoy) error {
	p, err := shrink.Shrink(shrink.Pair{Set: f.Set, Request: f.Request}, setsPerLoad,
		func(candidates []shrink.Pair) (int, error) {
			i, description, err := firstFailure(ctx, e, f.Conn, candidates)
			if i >= 0 {
				f.Description = description
			}
			return i, err
		})
	f.Set, f.Request = p.Set, p.Request
	return err
}

func firstFailure(
	ctx context.Context, e *reference.Envoy, c *pair.Conn, candidates []shrink.Pair,
) (int, string, error) {
	var sets []*pair.Set
	var queries []reference.Query
	compiled := make([]*pair.CompiledSet, len(candidates))
	for i, p := range candidates {
		var err error
		if compiled[i], err = p.Set.Compile(); err != nil {
			return -1, "", err
		}
		sets = append(sets, p.Set)
		queries = append(queries, reference.Query{SetIndex: i, Request: p.Request})
	}
	if err := e.Load(ctx, sets); err != nil {
		return -1, "", err
	}
	first, description := -1, ""
	err := e.RunQueries(ctx, c, queries, func(q reference.Query, reply *reference.Reply) {
		r := newReport()
		r.checkReply(c, e.Port(c.Listener), sets[q.SetIndex], compiled[q.SetIndex], q.Request, reply)
		if len(r.Failures) > 0 && first < 0 {
			first, description = q.SetIndex, r.Failures[0].Description
		}
	})
	return first, description, err
}

// FormatFixture returns the failure as a text fixture for authz/rbac.
// listenPort is the port of the connection's listener.
func (f *Failure) FormatFixture(listenPort uint16) string {
	view, _ := f.Request.View(f.Conn, listenPort)
	return formatFixture(f.Set, f.Request, view)
}

// ShrinkTCP is like [Failure.Shrink] for a TCP session. It starts a new Envoy
// for each round.
func (f *Failure) ShrinkTCP(ctx context.Context) error {
	p, err := shrink.Shrink(shrink.Pair{Set: f.Set, Request: f.Request}, setsPerLoad,
		func(candidates []shrink.Pair) (int, error) {
			var sets []*pair.Set
			var sessions []reference.Session
			for i, p := range candidates {
				sets = append(sets, p.Set)
				sessions = append(sessions, reference.Session{SetIndex: i, Conn: f.Conn, Request: p.Request})
			}
			outcomes, err := reference.RunTCPSessions(ctx, sets, sessions)
			if err != nil {
				return -1, err
			}
			for i, p := range candidates {
				compiled, err := p.Set.Compile()
				if err != nil {
					return -1, err
				}
				r := newReport()
				view, _ := p.Request.View(f.Conn, 0)
				if r.recordPair(p.Set, compiled, p.Request, f.Conn, view, outcomes[i]); len(r.Failures) > 0 {
					f.Description = r.Failures[0].Description
					return i, nil
				}
			}
			return -1, nil
		})
	f.Set, f.Request = p.Set, p.Request
	return err
}
