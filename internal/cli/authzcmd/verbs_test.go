package authzcmd

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/testutil/meshgen"
)

// Whoever is asked, the verdict is one: check, a case of test, replay of the request's log line, diff with the mesh before its last policy, the library,
// and a Go program that the policies guard.
func TestOneVerdict(t *testing.T) {
	dir := t.TempDir()
	asked := map[string]int{}
	for seed := range uint64(1200) {
		text, q := meshgen.Small(seed)
		m := oneMesh{t: t, seed: seed, dir: dir, text: text, q: q, dialled: true}
		m.file = m.write("mesh.yaml", text)
		check, code := answer(t, append([]string{"authz", "check", "-o", "json"}, flagsOf(m.file, q)...))
		if code == exitError && check.Verdict == "" {
			continue // the question has no answer here, such as what it is for
		}
		m.want = check.Verdict
		if m.q.For == "" {
			m.q.For = check.For.Target
		}
		asked[m.want]++
		m.library()
		if m.program(check) {
			asked["program"]++
		}
		m.test()
		if m.replay() {
			asked["replay"]++
		}
		if m.diff() {
			asked["diff"]++
		}
		if t.Failed() {
			t.FailNow()
		}
	}
	for _, what := range []string{"ALLOW", "DENY", "DEPENDS", "replay", "diff", "program"} {
		if asked[what] < 15 {
			t.Errorf("%v: the test says little", asked)
		}
	}
}

type oneMesh struct {
	t                     *testing.T
	seed                  uint64
	dir, text, file, want string
	q                     meshgen.Question
	dialled               bool // it is clear which port of the Service is asked for, or the input does not have it
}

func (m *oneMesh) write(name, text string) string {
	file := filepath.Join(m.dir, name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		m.t.Fatal(err)
	}
	return file
}

func (m *oneMesh) wrong(format string, args ...any) {
	m.t.Errorf("seed %d: check says %s, %s\nwaypoint authz check %s --for %s\n%s", m.seed, m.want, fmt.Sprintf(format, args...), m.q.Flags(), m.q.For, m.text)
}

func (m *oneMesh) library() {
	set, err := manifest.Load([]string{m.file}, manifest.Options{})
	if err != nil {
		m.t.Fatal(err)
	}
	if s := set.Service(istio.Object{Kind: "Service", Namespace: "shop", Name: strings.TrimPrefix(m.q.For, "Service/shop/")}); s != nil {
		m.dialled = m.q.Port == 0 && len(s.Ports) == 1 || slices.ContainsFunc(s.Ports, func(p istio.Port) bool { return p.Number == m.q.Port })
	}
	judge := proxypath.Judge{Set: set, Paths: pathnorm.Base}
	answer, err := judge.Ask(proxypath.Options{Choice: manifest.Choice{For: m.q.For}}, &m.q.Query)
	if err != nil {
		m.wrong("the library %v", err)
		return
	}
	if got, _ := answer.Decision(); string(got) != m.want {
		m.wrong("the library %s", got)
	}
}

// program guards a Go program in the place of the Service's pods by the same policies, where these have sidecars and no waypoint before them.
func (m *oneMesh) program(check *result) bool {
	name, ok := strings.CutPrefix(m.q.For, "Service/shop/")
	if !ok || check.By == nil || check.By.Kind != "sidecar" || check.By.Client != m.q.Identity() || len(check.Possibilities) > 0 || m.q.Claims != nil ||
		strings.Contains(m.text, "VirtualService") {
		return false
	}
	var policies []string // that sidecars look at
	for object := range strings.SplitSeq(m.text, "---\n") {
		if strings.Contains(object, "kind: AuthorizationPolicy") && !strings.Contains(object, "targetRefs") {
			policies = append(policies, object)
		}
	}
	if policies == nil {
		return false
	}
	set, err := manifest.Load([]string{m.file}, manifest.Options{})
	if err != nil {
		m.t.Fatal(err)
	}
	options := policyfile.Options{For: m.q.For, Labels: map[string]string{"app": name}, Log: slog.New(slog.DiscardHandler)}
	for _, w := range set.Workloads("shop") {
		if w.Labels["app"] == name {
			options.Labels = w.Labels
		}
	}
	allowed := true
	chain, err := options.Parse(strings.Join(policies, "---\n"))
	switch {
	case err == nil:
		q := m.q.Query
		q.Port, q.TCP = check.Request.Port, check.For.Protocol == "TCP"
		r, err := q.Request(pathnorm.Base)
		if err != nil {
			m.t.Fatal(err)
		}
		allowed = chain.Decide(r).Allowed
	case !strings.Contains(err.Error(), "is for "+m.q.For): // none of them, which a program has to know
		m.wrong("and policyfile %v", err)
	}
	if allowed != (m.want == "ALLOW") {
		m.wrong("and a program that is guarded by the policies allows it: %v", allowed)
	}
	return true
}

func (m *oneMesh) test() {
	from := map[string]any{"source": m.q.Source}
	if m.q.SourceIP.IsValid() {
		from["sourceIp"] = m.q.SourceIP.String()
	}
	if m.q.Claims != nil {
		from["jwt"] = m.q.Claims
	}
	to := map[string]any{"method": m.q.Method, "path": m.q.Path}
	if m.q.Port != 0 {
		to["port"] = m.q.Port
	}
	for _, expect := range []string{"allow", "deny"} {
		cases, err := json.Marshal(map[string]any{"cases": []any{map[string]any{
			"name": "it", "for": m.q.For, "from": from, "to": to, "expect": expect,
		}}})
		if err != nil {
			m.t.Fatal(err)
		}
		out, code := ask(m.t, "test", "-f", m.file, m.write("cases.yaml", string(cases)))
		if passed := code == exitOK; passed != (strings.EqualFold(expect, m.want)) || code == exitError {
			m.wrong("and a test that expects %s ends with %d: %s", expect, code, out)
		}
	}
}

// replay asks for the line that a proxy would have logged. A log has no tokens, and less than check knows may leave the answer open, but never turn it round.
func (m *oneMesh) replay() bool {
	name, ok := strings.CutPrefix(m.q.For, "Service/shop/")
	if !ok || m.q.Claims != nil {
		return false
	}
	port := ""
	if m.q.Port != 0 {
		port = strconv.Itoa(int(m.q.Port))
	}
	line := map[string]any{"method": m.q.Method, "path": m.q.Path, "response_code": 200, "upstream_cluster": "inbound-vip|" + port + "|http|" + name + ".shop.svc.cluster.local", "downstream_peer_uri_san": m.q.Identity(), "authority": ""}
	if m.q.SourceIP.IsValid() {
		line["downstream_remote_address"] = m.q.SourceIP.String() + ":4000"
	}
	log, err := json.Marshal(line)
	if err != nil {
		m.t.Fatal(err)
	}
	out, code := ask(m.t, "replay", "-o", "json", "-f", m.file, m.write("access.log", string(log)))
	var got struct{ Allowed, Denied, Unknown int }
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		m.wrong("and replay ends with %d: %s", code, out)
		return true
	}
	switch {
	case got.Allowed == 1 && m.want != "ALLOW", got.Denied == 1 && m.want != "DENY", got.Allowed+got.Denied+got.Unknown != 1,
		got.Unknown == 1 && m.want != "DEPENDS" && m.q.Port != 0 && !strings.Contains(m.text, "requestPrincipals") && !strings.Contains(m.text, "ipBlocks"):
		m.wrong("and replay %s", out)
	}
	return true
}

// diff compares with the same mesh without its last policy. If check's verdict is another there, it finds something, and what it finds is so.
func (m *oneMesh) diff() bool {
	cut := strings.LastIndex(m.text, "---\n")
	if !strings.Contains(m.text[:cut], "kind: AuthorizationPolicy") {
		return false
	}
	before := m.write("before.yaml", m.text[:cut])
	was, _ := answer(m.t, append([]string{"authz", "check", "-o", "json"}, flagsOf(before, m.q)...))
	if was.Verdict == "" {
		return false // without the policy nothing tells what is called
	}
	out, code := ask(m.t, "diff", "-o", "json", "--limit", "500", "--for", m.q.For, before, m.file)
	var got struct {
		Differences []struct {
			Changes []struct {
				Before, After struct{ Verdict string }
				Flags         []string
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		m.wrong("and diff ends with %d: %s", code, out)
		return true
	}
	changes := 0
	for _, d := range got.Differences {
		for _, c := range d.Changes {
			changes++
			for file, want := range map[string]string{before: c.Before.Verdict, m.file: c.After.Verdict} {
				r, _ := answer(m.t, append([]string{"authz", "check", "-o", "json", "-f", file, "--for", m.q.For}, c.Flags...))
				if verdict := map[string]string{"ALLOW": "ALLOWED", "DENY": "DENIED", "DEPENDS": "DEPENDS"}[r.Verdict]; verdict != want {
					m.wrong("and of %v diff says %s where check says %s", c.Flags, want, verdict)
				}
			}
		}
	}
	if changes == 0 && m.dialled && m.want != was.Verdict && !strings.Contains(m.q.Source, "ingressgateway") { // of which the input has nothing

		m.wrong("before the last policy %s, and diff finds no change: %s", was.Verdict, out)
	}
	return true
}
