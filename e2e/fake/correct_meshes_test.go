//go:build envoy

package fake

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// correctMeshEnvVar names the mesh that a child process of TestCorrectMeshes checks.
const correctMeshEnvVar = "GOWAYPOINT_CORRECT_MESH"

// TestCorrectMeshes verifies that no command raises a false alarm on a mesh that a
// careful team would deploy. Each mesh runs in a process of its own for each proxy,
// because a process has only one access log, and Envoy needs a network namespace.
func TestCorrectMeshes(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	meshes := readCorrectMeshes(t)
	if name := os.Getenv(correctMeshEnvVar); name != "" {
		meshes[name].check(t, binary)
		return
	}
	if len(meshes) < 40 {
		t.Errorf("found %d meshes, want at least 40", len(meshes))
	}
	_, err = envoy.Binary(t.Context()) // download while the network is available
	testutil.NoError(t, err)
	slots := make(chan bool, 2*runtime.NumCPU()) // the probes of TCP ports mostly wait
	for _, name := range slices.Sorted(maps.Keys(meshes)) {
		for _, proxy := range []string{"gowaypoint", "Envoy"} {
			if proxy == "Envoy" && meshes[name].Text("ours") != "" {
				continue
			}
			t.Run(name+"/"+proxy, func(t *testing.T) {
				t.Parallel()
				slots <- true
				defer func() { <-slots }()
				const run = "-test.run=^TestCorrectMeshes$"
				child := exec.CommandContext(t.Context(), os.Args[0], run)
				if proxy == "Envoy" {
					child = commandOnEnvoy(t, run)
				}
				child.Env = append(child.Environ(), correctMeshEnvVar+"="+name, "WAYPOINT_BINARY="+binary)
				if out, err := child.CombinedOutput(); err != nil {
					t.Errorf("%v\n%s", err, out)
				}
			})
		}
	}
}

// fixture returns the requests of c as a fixture on the given cluster.
func (c *correctMesh) fixture(t *testing.T, cluster *simulatedCluster) *fixture {
	file := golden.Archive{Description: c.Description}
	for _, s := range c.Sections {
		switch s.Name {
		case "requests":
			s.Text = strings.ReplaceAll(s.Text, "$TOKEN", c.value("token"))
			file.Sections = append(file.Sections, s)
		case "manifests", "generated", "mesh", "harmless", "exceptions", "ours":
		default:
			t.Fatalf("%s:%d: unknown section %q", correctMeshesPath, s.Line, s.Name)
		}
	}
	f, err := parseFixture(correctMeshesPath, file)
	testutil.NoError(t, err)
	f.base = cluster.meshManifests()
	f.meshConfig = c.value("mesh")
	return f
}

// check deploys c, sends its requests, and runs every command.
func (c *correctMesh) check(t *testing.T, binary string) {
	repository := append(c.manifests("manifests"), c.meshConfigMap())
	cluster := deploy(t, slices.Concat(repository, c.manifests("generated"))...)
	f := c.fixture(t, cluster)
	m := runFixture(t, f)
	kubectl := &simulatedKubectl{
		t:         t,
		objects:   cluster.list(),
		addresses: map[string]string{"15000": adminAddress(t, m), "15008": *m.hboneAddr.Load()},
	}
	u := &meshUser{
		t:          t,
		binary:     binary,
		dir:        t.TempDir(),
		kubectl:    kubectl.start(),
		exceptions: parseExceptions(t, c.Text("exceptions")),
	}
	if !isTestingRealEnvoy() { // these commands need no proxy
		requests := f.sections[0].requests
		u.writeRepository("repo", repository...)
		u.run("lint", "", "authz", "lint", "-f", "repo")
		u.run("lint --cluster", "", "authz", "lint", "--cluster", "-n", "default", "--kubectl", u.kubectl)
		u.checkRequests(m, requests)
		u.diffHarmlessEdits(repository, c.Sections)
		u.readAccessLog(m, requests)
	}
	u.run("preflight", "", "preflight", "-n", "default", "--kubectl", u.kubectl)
	summary := "is healthy|has no failed check" // the latter after a route's 404 or 503
	if isTestingRealEnvoy() {                   // it reports neither failures nor rejected configuration
		summary = "passed the checks that could run; 1 not checked"
	}
	u.run("status", summary, "status", "-n", "default", "--kubectl", u.kubectl)

	ca := prepareForConformance(t, m)
	conformance := []string{"conformance", "-n", "default", "--kubectl", u.kubectl, "--ca-cert", ca, "--ca-key", ca, "--rate", "1000"}
	u.run("conformance", "Result: passed", conformance...)
	u.run("conformance --path", "Result: passed", append(conformance, "--path", "/healthz")...)
	u.run("conformance --send-all", "Result: passed", append(conformance, "--send-all")...)
}

// A meshUser runs commands in a directory, and expects them to succeed.
type meshUser struct {
	t                    *testing.T
	binary, dir, kubectl string
	exceptions           map[string]exception // by the name of a command
}

// An exception is the result of a command that has nothing to check.
type exception struct {
	exitCode int
	phrase   string // a regular expression for the output
}

var exceptionPattern = regexp.MustCompile(`^(.+) => (\d) (".*")$`)

func parseExceptions(t *testing.T, text string) map[string]exception {
	all := map[string]exception{}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		match := exceptionPattern.FindStringSubmatch(line)
		if match == nil {
			t.Fatalf(`invalid exception %q, want COMMAND, COMMAND => CODE "PHRASE"`, line)
		}
		for name := range strings.SplitSeq(match[1], ", ") {
			all[name] = exception{testutil.Must(strconv.Atoi(match[2])), testutil.Must(strconv.Unquote(match[3]))}
		}
	}
	return all
}

// run runs waypoint with args. Its output must match phrase, and it must exit with 0, unless the
// table has an exception for name.
func (u *meshUser) run(name, phrase string, args ...string) {
	u.t.Helper()
	want, isException := u.exceptions[name]
	if !isException {
		want = exception{phrase: phrase}
	}
	u.expect(name, want.exitCode, want.phrase, args...)
}

func (u *meshUser) expect(name string, exitCode int, phrase string, args ...string) {
	u.t.Helper()
	cmd := exec.CommandContext(u.t.Context(), u.binary, args...)
	cmd.Dir = u.dir
	out, _ := cmd.CombinedOutput() // the exit code shows any error
	if got := cmd.ProcessState.ExitCode(); got != exitCode || !regexp.MustCompile(phrase).Match(out) {
		u.t.Errorf("%s exited with %d, want %d and %q:\n$ waypoint %s\n%s", name, got, exitCode, phrase, strings.Join(args, " "), out)
	}
}

// writeRepository writes manifests to a directory.
func (u *meshUser) writeRepository(dir string, manifests ...string) {
	u.writeObjects(dir, parseManifests(u.t, manifests...))
}

func (u *meshUser) writeObjects(dir string, objects []*unstructured.Unstructured) {
	testutil.NoError(u.t, os.MkdirAll(filepath.Join(u.dir, dir), 0o700))
	testutil.WriteFile(u.t, filepath.Join(u.dir, dir, "mesh.yaml"), formatManifests(objects))
}

// decisionOf returns the decision that r shows, as a test case names it.
func decisionOf(r *fixtureRequest) string {
	if hasKey(r.options, "custom") {
		return "ask"
	}
	denials := []expectation{
		{propertyToCheck: "status", wantValue: "403"},
		{propertyToCheck: "grpc", wantValue: "7"},
		{propertyToCheck: "closed", wantValue: "yes"},
	}
	if slices.Contains(denials, r.expectedOutcomes[0]) {
		return "deny"
	}
	return "allow"
}

// checkRequests verifies that "check" and "test" predict what the proxy did.
func (u *meshUser) checkRequests(m *Mesh, requests []*fixtureRequest) {
	var cases []map[string]any
	for _, r := range requests {
		client := m.ClientPod(cmp.Or(r.options["from"], "sleep"))
		service, port, _ := strings.Cut(r.target, ":")
		testCase := map[string]any{
			"name":     r.sourceText,
			"for":      "Service/default/" + service,
			"port":     testutil.Must(strconv.Atoi(port)),
			"source":   client.Namespace + "/" + client.ServiceAccount,
			"sourceIp": client.IP,
			"expect":   decisionOf(r),
		}
		args := []string{"--for", "Service/default/" + service, "--port", port, "--source", testCase["source"].(string), "--source-ip", client.IP}
		if r.method == "TCP" {
			testCase["tcp"] = true
			args = append(args, "--tcp")
		} else {
			host := cmp.Or(r.options["host"], service)
			maps.Copy(testCase, map[string]any{"method": r.method, "path": r.path, "host": host})
			args = append(args, "--method", r.method, "--path", r.path, "--host", host)
		}
		headers := map[string]string{}
		for _, h := range r.headers {
			if token, isToken := strings.CutPrefix(h[1], "Bearer "); isToken {
				testCase["jwt"] = claimsOf(u.t, token)
				args = append(args, "--jwt", token)
				continue
			}
			headers[h[0]] = h[1]
			testCase["headers"] = headers
			args = append(args, "--header", h[0]+": "+h[1])
		}
		cases = append(cases, testCase)

		exitCode, phrase := 0, "ALLOW"
		if decisionOf(r) == "deny" {
			exitCode, phrase = 1, "DENY"
		}
		u.expect("check", exitCode, phrase, slices.Concat([]string{"authz", "check", "-f", "repo"}, args)...)
		u.expect("check --cluster", exitCode, phrase, slices.Concat([]string{"authz", "check", "--cluster", "--kubectl", u.kubectl}, args)...)
	}
	testutil.WriteFile(u.t, filepath.Join(u.dir, "cases.yaml"), string(testutil.Must(yaml.Marshal(map[string]any{"cases": cases}))))
	u.run("test", " 0 failed", "authz", "test", "-f", "repo", "cases.yaml")
}

// newClient is a workload that no policy names.
const newClient = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: newcomer}, spec: {
  selector: {matchLabels: {app: newcomer}},
  template: {metadata: {labels: {app: newcomer}}, spec: {serviceAccountName: newcomer, containers: [{name: app, image: echo}]}}}}`

// harmlessRuleEdits are the edits that change the decisions of no policy.
var harmlessRuleEdits = map[string]func(rules []any) []any{
	"repeated-rules": func(rules []any) []any { return slices.Concat(rules, rules) },
	"reversed-lists": func(rules []any) []any { return reverseLists(rules).([]any) },
}

func reverseLists(value any) any {
	switch value := value.(type) {
	case []any:
		slices.Reverse(value)
		for _, element := range value {
			reverseLists(element)
		}
	case map[string]any:
		for _, member := range value {
			reverseLists(member)
		}
	}
	return value
}

// diffHarmlessEdits verifies that "diff" proves that edits change nothing. It tries
// general edits, and the sections "harmless".
func (u *meshUser) diffHarmlessEdits(repository []string, sections []golden.Section) {
	edits := map[string][]*unstructured.Unstructured{"new-client": parseManifests(u.t, append(slices.Clip(repository), newClient)...)}
	for name, edit := range harmlessRuleEdits {
		edits[name] = parseManifests(u.t, repository...)
		for _, o := range edits[name] {
			rules, hasRules, _ := unstructured.NestedSlice(o.Object, "spec", "rules")
			if hasRules && o.GetKind() == "AuthorizationPolicy" {
				testutil.NoError(u.t, unstructured.SetNestedSlice(o.Object, edit(rules), "spec", "rules"))
			}
		}
	}
	for _, s := range sections {
		if s.Name == "harmless" {
			edits[fmt.Sprint("line-", s.Line)] = parseManifests(u.t, append(slices.Clip(repository), s.Text)...)
		}
	}
	for name, objects := range edits {
		u.writeObjects(name, objects)
		u.run("diff", `no decision changes found \(proved\)|the policies are identical`, "authz", "diff", "repo", name)
	}
}

// readAccessLog passes the log of the requests that were not denied to "replay" and
// "suggest".
func (u *meshUser) readAccessLog(m *Mesh, requests []*fixtureRequest) {
	sent := 0
	for _, r := range requests {
		sent += r.repeatCount
	}
	var entries []map[string]any
	log := m.accessLog
	testutil.Eventually(u.t, "the access log", func() error {
		more, err := log.readNewLines()
		entries = append(entries, more...)
		if len(entries) < sent {
			return cmp.Or(err, fmt.Errorf("it has %d of %d requests", len(entries), sent))
		}
		return err
	})
	var served bytes.Buffer
	for _, entry := range entries {
		details := fmt.Sprint(entry["response_code_details"], entry["connection_termination_details"])
		if !strings.Contains(details, "denied") {
			testutil.NoError(u.t, json.NewEncoder(&served).Encode(entry))
		}
	}
	testutil.WriteFile(u.t, filepath.Join(u.dir, "access.log"), served.String())
	cluster := []string{"access.log", "--cluster", "-n", "default", "--kubectl", u.kubectl}
	u.run("replay", " 0 denied", "authz", "replay", "access.log", "-f", "repo")
	u.run("replay --cluster", " 0 denied", append([]string{"authz", "replay"}, cluster...)...)
	u.run("suggest", "kind: AuthorizationPolicy", "authz", "suggest", "access.log", "-f", "repo")
	u.run("suggest --cluster", "kind: AuthorizationPolicy", append([]string{"authz", "suggest"}, cluster...)...)
}
