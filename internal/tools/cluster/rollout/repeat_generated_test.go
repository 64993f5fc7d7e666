package rollout

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRepeatedCommandChangesNothing runs random commands. It repeats each one that
// succeeds, before and after its commit. An apply without the optional flags must
// not undo a move either.
func TestRepeatedCommandChangesNothing(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 0))
	const commandsPerCase = 5
	cases, repeated := testutil.Scaled(160), 0
	for i := range cases {
		tool := pickOne(random, allTools...)
		labeled := pickOne(random, "namespace", "namespace", "services", "nothing")
		extra := pickOne(random, "", "", "admin", "opted out", "paused")
		var commands []string
		for n := range commandsPerCase {
			commands = append(commands, randomCommand(random, n == 0))
		}
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Logf("deployed by %s; labeled: %s; extra: %q", tool.name, labeled, extra)
			r := newShop(t, tool, tool, labeled)
			r.writeExtra(tool, extra)
			r.sync()
			for _, command := range commands {
				t.Log("$ " + command)
				words := strings.Fields(command)
				if words[0] != "apply" && r.live["Gateway shop/"+words[1]] == nil {
					continue
				}
				p := r.plan(command)
				if p.err != nil || len(p.Unsafe) > 0 {
					continue
				}
				r.execute(p)
				repeated++
				r.expectNoChange(command)
				if isMove := len(words) > 3; isMove && words[3] != "0" {
					r.expectSameShares("apply "+words[1]+" "+words[2]+" - - a/next", words[1])
				}
				r.commit(tool, p.toCommit...)
				r.sync().expectNoChange(command)
			}
		})
	}
	if repeated < cases*commandsPerCase/2 {
		t.Errorf("%d of %d commands succeeded, want at least half", repeated, cases*commandsPerCase)
	}
}

func randomCommand(random *rand.Rand, isFirst bool) string {
	gateway, account := pickOne(random, "own", "own", "own", "other"), pickOne(random, "cart", "cart", "web")
	switch verb := pickOne(random, "apply", "apply", "canary", "canary", "canary", "delete", "switch", "revert"); {
	case isFirst || verb == "apply":
		return strings.Join([]string{
			"apply", gateway, account, pickOne(random, "-", "-", "0", "10", "100"),
			pickOne(random, "-", "-", "service", "all", "workload"), pickOne(random, "a/ours", "a/ours", "a/next", "-"),
		}, " ")
	case verb == "canary":
		return strings.Join([]string{verb, gateway, account, pickOne(random, "0", "10", "50", "100")}, " ")
	case verb == "switch":
		return "switch " + gateway + " " + pickOne(random, "a/ours", "a/next")
	default:
		return verb + " " + gateway
	}
}

func (r *repository) writeExtra(tool deployTool, extra string) {
	switch extra {
	case "admin", "opted out":
		r.write(tool, "patch Service shop/cart-admin {spec: {selector: {app: cart}, ports: [{name: http, port: 81}]}}")
	case "paused":
		r.write(tool, "patch Deployment shop/cart {spec: {paused: true}}")
	}
	if extra == "opted out" {
		r.write(tool, "label Service shop/cart-admin istio.io/use-waypoint=none")
	}
}

// expectNoChange checks that no step of a command changes an object or restarts a pod.
// A second delete fails, as that of kubectl does.
func (r *repository) expectNoChange(command string) {
	p := r.plan(command)
	if (p.err != nil) != strings.HasPrefix(command, "delete") || len(p.Unsafe) > 0 {
		r.t.Fatalf("the repetition has the error %v and the unsafe changes %q", p.err, p.Unsafe)
	}
	if notes := strings.Join(append(RestartNotes(p.steps), p.notes...), "\n"); strings.Contains(notes, "will restart") {
		r.t.Fatalf("the repetition announces a restart:\n%s", notes)
	}
	for _, step := range p.steps {
		state := r.clone().live
		state.apply(&step)
		if encodeJSON(state) != encodeJSON(r.live) {
			r.t.Fatalf("the repetition changes the cluster with %q", step.Args)
		}
	}
}

// expectSameShares checks that a command would move no traffic to or from a Gateway.
func (r *repository) expectSameShares(command, gateway string) {
	after := r.clone()
	after.execute(after.plan(command))
	for key := range r.live {
		if service, ok := strings.CutPrefix(key, "Service shop/"); ok && r.shareOf(service, gateway) != after.shareOf(service, gateway) {
			r.t.Fatalf("%q changes the share of %s from %s%% to %s%%", command, key, r.shareOf(service, gateway), after.shareOf(service, gateway))
		}
	}
	if got, want := after.live.object("Gateway shop/"+gateway).waypointFor(), r.live.object("Gateway shop/"+gateway).waypointFor(); got != want {
		r.t.Fatalf("%q changes the traffic type from %s to %s", command, want, got)
	}
	if service := r.live.object("Service shop/cart-admin"); service != nil && r.manifests.object(service.key()).refusesWaypoints() && !service.refusesWaypoints() {
		r.t.Fatal("the label none was replaced")
	}
}
