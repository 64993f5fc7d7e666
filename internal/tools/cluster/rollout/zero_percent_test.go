package rollout

import (
	"strings"
	"testing"
)

// TestApplyKeepsZeroPercent runs commands and then an apply without --canary, which
// must keep a share that a user has chosen, and complete an interrupted first run.
func TestApplyKeepsZeroPercent(t *testing.T) {
	t.Parallel()
	const plainApply = "apply own cart - - a/next"
	for story, want := range map[string]string{
		"apply own cart - | canary own cart 0":                  "0",
		"apply own cart 10 | canary own cart 0 | " + plainApply: "0",
		"apply own cart - all | canary own cart 0":              "0",
		"apply own cart - workload | canary own cart 0":         "0",
		"apply own cart 0": "0",
		"apply own cart - | canary own cart 0 | apply own web -":                    "0",
		"apply own cart - | canary own cart 0 | canary own cart 10":                 "10",
		"apply own cart - | canary own cart 0 | apply own cart 100":                 "100",
		"apply own cart - | canary own cart 0 | canary own cart 100 | unlabel":      "100",
		"apply own cart - | canary own cart 0 | delete own | interrupt":             "100",
		"apply other cart - | canary other cart 0 | interrupt":                      "100",
		"apply own web - | canary own web 0 | interrupt":                            "100",
		"apply own cart - | canary own cart 0 | undo":                               "0",
		"apply own cart - | apply own web - | canary own cart 0 | canary own web 0": "0",
		"interrupt": "100",
	} {
		for _, tool := range []deployTool{plainKubectl, helm4} {
			t.Run(tool.name+": "+story, func(t *testing.T) {
				r := newShop(t, tool, tool, "namespace")
				for command := range strings.SplitSeq(story, " | ") {
					r.runOrSimulate(command)
				}
				p := r.mustRun(plainApply)
				if got := r.shareOf("cart", "own"); got != want {
					t.Errorf("the share is %s%%, want %s%%", got, want)
				}
				if want == "0" && r.live.object("Pod shop/cart-0").isLabeledFor(waypointRef{"shop", "own"}) {
					t.Error("the pod has moved")
				}
				if notes := strings.Join(p.notes, "\n"); strings.Contains(notes, "--canary 100%") != (want == "0") {
					t.Errorf("got the notes %q, want --canary 100%% only at 0%%", notes)
				}
				r.expectNoChange(plainApply)
			})
		}
	}
}

// runOrSimulate runs a command, or simulates a mishap of cart's waypoint "own".
func (r *repository) runOrSimulate(command string) {
	switch command {
	case "interrupt": // after the Gateway has been applied
		r.execute(commandPlan{steps: r.plan("apply own cart -").steps[:1]})
	case "unlabel":
		r.live["Service shop/cart"] = withField(r.live["Service shop/cart"], "metadata|labels", "null")
	case "undo": // because requests fail
		sn := (&scenario{t: r.t, objects: r.live, version: "1.31.0"}).snapshot("shop")
		steps := r.mustRun("canary own cart 100").steps
		r.execute(commandPlan{steps: sn.findMovedTraffic(waypointRef{"shop", "own"}, steps).undo})
	default:
		r.mustRun(command)
	}
}

func TestRollbackRestartsNothingAndStatusNamesTheWayBack(t *testing.T) {
	r := newShop(t, byHand, byHand, "namespace")
	r.mustRun("apply own cart -")
	if notes := RestartNotes(r.mustRun("canary own cart 0").steps); len(notes) > 0 {
		t.Errorf("the rollback announces %q, want no restart", notes)
	}
	report := (&scenario{t: t, objects: r.live, version: "1.31.0"}).check("shop", "own")
	if want := "run: waypoint apply --canary 100% --name own"; !strings.Contains(report, want) {
		t.Errorf("status prints:\n%s\nwant %q", report, want)
	}
}
