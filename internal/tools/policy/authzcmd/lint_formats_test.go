package authzcmd

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	sarifreport "github.com/owenrumney/go-sarif/v3/pkg/report/v210/sarif"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// flawedPolicyYAML is a policy that produces lint findings of several
// severities.
const flawedPolicyYAML = `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: a, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules:
  - to: [{operation: {paths: ["/dex/**", "/a", "/a*"]}}]
  - from: [{source: {notNamespaces: [web]}}]
`

// TestLintSARIFOutput verifies that the SARIF output conforms to the SARIF
// 2.1.0 schema, has no unknown fields, and gives the escaped file name and the
// line of each finding.
func TestLintSARIFOutput(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "policies of shop/100%.yaml", flawedPolicyYAML)
	out, code := runForStdout(t, "lint", "policies of shop", "-o", "sarif")
	if code != exitDenied {
		t.Fatalf("exit code = %d, want %v; output: %s", code, exitDenied, out)
	}
	d := json.NewDecoder(strings.NewReader(out))
	d.DisallowUnknownFields()
	var report sarifreport.Report
	testutil.NoError(t, d.Decode(&report))
	whole, err := sarifreport.FromBytes([]byte(out))
	testutil.NoError(t, err)
	// The library writes out omitted fields, and its values for the language
	// and the newline sequences are not the format's defaults.
	for _, run := range whole.Runs {
		run.Language = "en-US"
		run.Tool.Driver.Language = "en-US"
		run.NewlineSequences = []string{"\n"}
	}
	if err := whole.Validate(); err != nil {
		t.Error(err)
	}
	levels := map[string]bool{}
	for _, r := range report.Runs[0].Results {
		levels[r.Level] = true
		at := r.Locations[0].PhysicalLocation
		if uri := *at.ArtifactLocation.URI; uri != "policies%20of%20shop/100%25.yaml" || *at.Region.StartLine < 4 {
			t.Errorf("%s is at %s:%d, want an escaped URI and line 4 or later", *r.RuleID, uri, *at.Region.StartLine)
		}
		if rule := report.Runs[0].Tool.Driver.Rules[r.RuleIndex]; *rule.ID != *r.RuleID {
			t.Errorf("the rule index of finding %s refers to %s, want the same rule", *r.RuleID, *rule.ID)
		}
	}
	if !levels["error"] || !levels["note"] {
		t.Errorf("levels = %v, want error and note", levels)
	}
	testutil.WriteFile(t, "good.yaml", strings.ReplaceAll(flawedPolicyYAML, `["/dex/**", "/a", "/a*"]`,
		`[/a]`)[:strings.Index(flawedPolicyYAML, "  - from")-len(`["/dex/**", "/a", "/a*"]`)+len(`[/a]`)])
	if out, code := runForStdout(t, "lint", "good.yaml", "-o", "sarif"); code != exitOK ||
		!strings.Contains(out, `"results": []`) {
		t.Errorf("lint of a valid policy: exit code = %d, want 0 and no results: %s", code, out)
	}
}

// TestLintGitHubAndGitLabOutput verifies that each GitHub workflow command is a
// single escaped line, regardless of the policy's contents, and that the GitLab
// report is valid.
func TestLintGitHubAndGitLabOutput(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "a,b.yaml", strings.Replace(flawedPolicyYAML, "/dex/**", `/100%**\n::error::x`, 1))
	out, _ := runForStdout(t, "lint", "a,b.yaml", "-o", "github")
	for line := range strings.Lines(out) {
		if !strings.HasPrefix(line, "::") || !strings.Contains(line, " file=a%2Cb.yaml,line=") {
			t.Errorf("output line = %q, want an annotation with an escaped file name", line)
		}
	}
	if !strings.Contains(out, "%25") {
		t.Errorf("output = %q, want the percent sign escaped", out)
	}
	out, _ = runForStdout(t, "lint", "a,b.yaml", "-o", "gitlab")
	var issues []gitLabIssue
	err := json.Unmarshal([]byte(out), &issues)
	if err != nil {
		t.Fatalf("decoding the GitLab output: %v\n%s", err, out)
	}
	if len(issues) == 0 {
		t.Fatalf("GitLab output = %s, want at least one issue", out)
	}
	if issues[0].Location.Path != "a,b.yaml" {
		t.Errorf(`path of the first issue = %q, want "a,b.yaml"`, issues[0].Location.Path)
	}
	if issues[0].Fingerprint == "" {
		t.Errorf("the first issue has no fingerprint:\n%s", out)
	}
}

// TestDiffMarkdownOutput verifies that the pull request comment lists gained
// access first, and that values from policies are not interpreted as markup.
func TestDiffMarkdownOutput(t *testing.T) {
	t.Chdir(t.TempDir())
	const policy = `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: a, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules:
  - to: [{operation: {methods: [METHOD], paths: [PATH]}}]
    when: [{key: "request.headers[x-a]", values: ["1|2"]}]
`
	testutil.WriteFile(t, "old.yaml", strings.NewReplacer("METHOD", "GET", "PATH", "/a").Replace(policy))
	testutil.WriteFile(t, "new.yaml", strings.NewReplacer("METHOD", "GET", "PATH", "/b").Replace(policy))
	out, code := runForStdout(t, "diff", "old.yaml", "new.yaml", "-o", "markdown")
	gains, losses := strings.Index(out, "### Gains access"), strings.Index(out, "### Loses access")
	if code != exitDenied {
		t.Errorf("exit code = %d, want %d", code, exitDenied)
	}
	if gains < 0 || losses < gains {
		t.Errorf("output = %s, want a section of gains before a section of losses", out)
	}
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, "| ") && strings.Count(strings.ReplaceAll(line, `\|`, ""), "|") != 6 {
			t.Errorf("table row = %q, want five cells", line)
		}
	}
}

// TestPreCommitHooks runs each hook as pre-commit would: in the root of a
// repository, with the hook's configured arguments.
func TestPreCommitHooks(t *testing.T) {
	text, err := os.ReadFile("../../../../.pre-commit-hooks.yaml")
	testutil.NoError(t, err)
	var hooks []struct {
		Entry string
		Args  []string
	}
	if err := yaml.Unmarshal(text, &hooks); err != nil || len(hooks) == 0 {
		t.Fatalf("parsed hooks = %v, %v, want at least one", hooks, err)
	}
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "policies/a.yaml", flawedPolicyYAML)
	for _, h := range hooks {
		words := strings.Fields(h.Entry)
		out, code := runForStdout(t, slices.Concat(words[2:], h.Args)...)
		if code != exitDenied || !strings.Contains(out, "policies/a.yaml:7: error") {
			t.Errorf("%s: exit code = %d, want %v and an error at policies/a.yaml:7; output: %s",
				h.Entry, code, exitDenied, out)
		}
	}
}

// TestSARIFFingerprintIgnoresMessage verifies that a finding keeps its
// finding/v2 fingerprint when only its message changes.
func TestSARIFFingerprintIgnoresMessage(t *testing.T) {
	t.Chdir(t.TempDir())
	fingerprints := func(policy string) map[string]string {
		testutil.WriteFile(t, "p.yaml", policy)
		out, _ := runForStdout(t, "lint", "p.yaml", "-o", "sarif")
		var log sarifLog
		testutil.NoError(t, json.Unmarshal([]byte(out), &log))
		return log.Runs[0].Results[0].PartialFingerprints
	}
	a, b := fingerprints(flawedPolicyYAML), fingerprints(strings.Replace(flawedPolicyYAML, "/dex/", "/sso/", 1))
	if a["finding/v2"] == "" {
		t.Errorf("fingerprints = %v, want finding/v2 among them", a)
	}
	if a["finding/v2"] != b["finding/v2"] {
		t.Errorf("v2 fingerprints = %q and %q, want them equal", a["finding/v2"], b["finding/v2"])
	}
}

func TestLintNamesExtensionInCapitals(t *testing.T) {
	const template = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata:\n  name: {{ .Values.name }}\nspec: {}\n"
	for _, c := range []struct{ file, text, want string }{
		{"DENY.YAML", flawedPolicyYAML, "has the extension .YAML, which kubectl ignores in a directory too; rename it to end in .yaml"},
		{"deny.Yml", flawedPolicyYAML, "has the extension .Yml"},
		{"DENY.YAML", template, "is a template"},
		{"deny.j2", flawedPolicyYAML, "is a template"},
	} {
		t.Chdir(t.TempDir())
		testutil.WriteFile(t, c.file, c.text)
		if out, _ := runForStdout(t, "lint", "."); !strings.Contains(out, c.want) {
			t.Errorf("the finding for %s lacks %q:\n%s", c.file, c.want, out)
		}
	}
}
