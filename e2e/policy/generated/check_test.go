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
		requests := Requests(m, seed, 30)
		first := true
		failIf(t, m, func(m Mesh) string {
			defer func() { first = false }()
			text := m.YAML()
			for i, outcomes := range observe(t, m, requests) {
				outcomes = slices.DeleteFunc(outcomes, func(o Outcome) bool { return o.Decision == Unreachable })
				if len(outcomes) == 0 {
					continue
				}
				r := requests[i]
				out, _ := runAuthz(text, append([]string{"check", "-f", "-", "-o", "json"}, r.Flags()...)...)
				var result struct{ Verdict, Because string }
				if err := json.Unmarshal([]byte(out), &result); err != nil {
					return fmt.Sprintf("check %v failed: %s", r, out)
				}
				for _, o := range outcomes {
					if result.Verdict != "DEPENDS" && result.Verdict != string(o.Decision) {
						requests = requests[i : i+1]
						return fmt.Sprintf("check %v = %s (%s), but the outcome is %v", r, result.Verdict,
							result.Because, o)
					}
				}
				if problem := checkWithoutSource(m, r, out, outcomes); problem != "" {
					requests = requests[i : i+1]
					return problem
				}
				if first && !toolOptions(seed).Unknown {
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
	out, code := runAuthz(m.YAML(), append([]string{"check", "-f", "-", "-o", "json"}, r.Flags()...)...)
	const reason = "requires mutual TLS"
	allowed := slices.ContainsFunc(outcomes, func(o Outcome) bool { return o.Decision == Allow })
	var result struct{ Because string }
	if err := json.Unmarshal([]byte(out), &result); err != nil ||
		code == 0 && strings.Contains(withSource, reason) ||
		code == 1 && allowed && strings.Contains(result.Because, reason) {
		return fmt.Sprintf("check %v = %s, but the outcomes of a plaintext client are %v", r, out, outcomes)
	}
	return ""
}
