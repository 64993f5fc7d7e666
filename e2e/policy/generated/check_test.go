package generated

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
)

// TestCheck verifies that an ALLOW or DENY of "waypoint authz check" is what
// happens to the request, and that it rarely says anything else about a mesh
// that it understands.
func TestCheck(t *testing.T) {
	var mu sync.Mutex
	counts := map[string]int{}
	forEachSeed(t, 1, func(t *testing.T, seed uint64) {
		m := Generate(seed, toolOptions(seed))
		requests := append(Requests(m, seed, 30), IndirectRequests(m, seed)...)
		first := true
		failIf(t, m, func(m Mesh) string {
			defer func() { first = false }()
			text := m.YAML()
			for i, outcomes := range observe(t, m, requests) {
				if outcomes = reachable(outcomes); len(outcomes) == 0 {
					continue
				}
				r := requests[i]
				result, problem := checkRequest(text, r, outcomes)
				if problem == "" {
					problem = checkWithoutSource(m, r, result.output, outcomes)
				}
				if problem != "" {
					requests = requests[i : i+1]
					return problem
				}
				if first && !toolOptions(seed).Unknown && definesWaypoints(m) {
					mu.Lock()
					counts["all"]++
					counts[result.Verdict]++
					counts["by "+strings.TrimSuffix(outcomes[0].By+" "+string(outcomes[0].Decision), " ")]++
					mu.Unlock()
				}
			}
			return ""
		})
	})
	definite := float64(counts["ALLOW"]+counts["DENY"]) / float64(counts["all"])
	t.Logf("%.1f%% definite: %v", 100*definite, counts)
	if counts["all"] < 300 {
		return // too few for statistics
	}
	if definite < 0.95 {
		t.Errorf("%.1f%% of the results are ALLOW or DENY, want at least 95%%", 100*definite)
	}
	for _, proxy := range []string{"waypoint", "ztunnel", "sidecar"} {
		if counts["by "+proxy+" DENY"] == 0 {
			t.Errorf("no %s denied a request, want a generator that exercises every proxy", proxy)
		}
	}
}

// definesWaypoints reports whether m has every waypoint that its labels name. If
// not, check cannot know that the waypoint does not exist.
func definesWaypoints(m Mesh) bool {
	uses := func(name string) bool { return strings.Contains(m.YAML(), `"istio.io/use-waypoint":"`+name+`"`) }
	return (!uses("waypoint") || m.Find("Gateway/shop/waypoint") != nil) &&
		(!uses("shared") || m.Find("Gateway/infra/shared") != nil)
}

// A checkResult is the JSON output of "waypoint authz check".
type checkResult struct {
	Verdict, Because string
	Notes            []string
	output           string
}

func runCheck(manifests string, flags ...string) (result checkResult) {
	result.output, _ = runAuthz(manifests, append([]string{"check", "-f", "-", "-o", "json", linkedRelease()}, flags...)...)
	_ = json.Unmarshal([]byte(result.output), &result) // an error leaves the verdict empty
	return result
}

// checkRequest runs check for r. It returns a problem if a definite result differs
// from outcomes, or if DEPENDS lacks a next step that works.
func checkRequest(manifests string, r Request, outcomes []Outcome) (result checkResult, problem string) {
	result = runCheck(manifests, r.Flags()...)
	switch result.Verdict {
	case "":
		return result, fmt.Sprintf("check %v failed: %s", r, result.output)
	case "DEPENDS":
		return result, followNextStep(manifests, r, result)
	}
	for _, o := range outcomes {
		if result.Verdict != string(o.Decision) {
			return result, fmt.Sprintf("check %v = %s (%s), but the outcome is %v", r, result.Verdict, result.Because, o)
		}
	}
	return result, ""
}

// followNextStep verifies that result has exactly one next step, and that the
// flags that it offers give a definite result.
func followNextStep(manifests string, r Request, result checkResult) string {
	steps := slices.DeleteFunc(result.Notes, func(note string) bool {
		return !strings.HasPrefix(note, "to ") && !strings.Contains(note, "; to get a definite result") &&
			!strings.HasPrefix(note, "each outcome")
	})
	if len(steps) != 1 {
		return fmt.Sprintf("check %v has the next steps %q, want one", r, steps)
	}
	_, offers, found := strings.Cut(steps[0], " --")
	if !found {
		return ""
	}
	for flags := range strings.SplitSeq("--"+offers, ", or ") {
		next := runCheck(manifests, append(r.Flags(), strings.Fields(flags)...)...)
		if next.Verdict != "ALLOW" && next.Verdict != "DENY" {
			return fmt.Sprintf("check %v suggests %s, which gives %s", r, flags, next.output)
		}
	}
	return ""
}

// checkWithoutSource verifies that a client without an identity is rejected for
// lack of mutual TLS exactly if the client of r is, provided that this client is
// outside the mesh. withSource is the output of check for r.
func checkWithoutSource(m Mesh, r Request, withSource string, outcomes []Outcome) string {
	client := m.Find(r.Client)
	p := pod{labels: stringMap(client.Get("spec.template.metadata.labels"))}
	p.enroll(stringMap(m.Find("Namespace//" + client.Namespace()).Get("metadata.labels")))
	if client.Kind() != "Deployment" || p.kind == ambientPod || p.kind == sidecarPod {
		return ""
	}
	r.Identity = ""
	out, code := runAuthz(m.YAML(), append([]string{"check", "-f", "-", "-o", "json", linkedRelease()}, r.Flags()...)...)
	const reason = "requires mutual TLS"
	allowed := slices.ContainsFunc(outcomes, func(o Outcome) bool { return o.Decision == Allow })
	var result struct{ Because string }
	err := json.Unmarshal([]byte(out), &result)
	if err != nil ||
		(code == 0 && strings.Contains(withSource, reason)) ||
		(code == 1 && allowed && strings.Contains(result.Because, reason)) {
		return fmt.Sprintf("check %v = %s, but the outcomes of a plaintext client are %v", r, out, outcomes)
	}
	return ""
}
