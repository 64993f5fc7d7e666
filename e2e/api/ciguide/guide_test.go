// Package ciguide runs the jobs in docs/guides/review-policies-in-ci.md on pull
// requests. Only the installation and gh are replaced.
package ciguide

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These scripts edit the files in testdata/repository.
const (
	updateImage = "sed -i s/cart:2/cart:3/ shop/apps.yaml\n"
	allowHead   = `sed -i 's/\[GET\]/[GET, HEAD]/' shop/policies.yaml` + "\n"
	failOpen    = "echo '          failOpen: true' >> istio/istiod.yaml\n"
	moveKeys    = "sed -i 's#/keys#/jwks#' shop/policies.yaml\n"

	// The commands skip a chart's templates.
	addChart = `mkdir -p chart/templates
echo '{apiVersion: v2, name: cart, version: 1.0.0}' > chart/Chart.yaml
cat > chart/templates/service.yaml <<'END'
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    istio.io/use-waypoint: waypoint
END
`
	editChart = "sed -i 's/: waypoint/: none/' chart/templates/service.yaml\n"

	// Each overlay gets a report of its own, and only the second one is incomplete.
	addOverlays = `mkdir dev prod
echo 'resources: [../shop]' | tee dev/kustomization.yaml > prod/kustomization.yaml
`
	moveKeysInProd = `cat >> prod/kustomization.yaml <<'END'
patches:
- target: {kind: RequestAuthentication}
  patch: '[{"op": "replace", "path": "/spec/jwtRules/0/jwksUri", "value": "https://other.example/keys"}]'
- target: {kind: AuthorizationPolicy, name: cart}
  patch: '[{"op": "add", "path": "/spec/rules/0/to/0/operation/methods/-", "value": "PUT"}]'
END
`
	// The effect of this policy depends on the patch release of Istio.
	denyPathAtPods = `cat >> shop/policies.yaml <<'END'
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-debug, namespace: shop}
spec: {action: DENY, rules: [{to: [{operation: {paths: [/debug]}}]}]}
END
`
	useDemo = "rm -r edge istio shop; waypoint demo --init mesh\n"
)

// These phrases of the report show its verdict.
const (
	noChange    = "No decision changes were found"
	gainsAccess = "Gains access"
	incomplete  = "This comparison is incomplete"
	disregarded = "Some edits were disregarded"
)

var editValuePattern = regexp.MustCompile(`--disregard (edit:[0-9a-f]+)`)

func TestJobs(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	binDir := t.TempDir()
	testutil.NoError(t, os.Symlink(binary, filepath.Join(binDir, "waypoint")))
	jobs := readJobs(t)

	for name, tc := range map[string]struct {
		base, edit string
		meanwhile  string   // another pull request that was merged first
		uncompared int      // the job fails until this many edits are accepted
		want       []string // in the report
		wantNot    string
	}{
		"no edit":               {want: []string{noChange}},
		"no edit with the demo": {base: useDemo, want: []string{noChange}},
		"image update":          {edit: updateImage, want: []string{noChange}},
		"new rule":              {edit: allowHead, want: []string{gainsAccess, "HEAD"}},
		"failOpen":              {edit: failOpen, uncompared: 1, want: []string{"failOpen"}, wantNot: gainsAccess},
		"rule that needs the release": {
			edit:    denyPathAtPods,
			want:    []string{"shop/no-debug"},
			wantNot: "patch release",
		},
		"failOpen and a new rule": {
			edit:       failOpen + allowHead,
			uncompared: 1,
			want:       []string{"failOpen", gainsAccess, "HEAD"},
		},
		"two uncompared edits and a new rule": {
			edit:       failOpen + moveKeys + allowHead,
			uncompared: 2,
			want:       []string{"failOpen", "shop/login", gainsAccess},
		},
		"skipped input and a new rule": {
			base:       addChart,
			edit:       editChart + allowHead,
			uncompared: 1,
			want:       []string{"service.yaml", gainsAccess},
		},
		"uncompared edit in one overlay": {
			base:       addOverlays,
			edit:       allowHead + moveKeysInProd,
			uncompared: 1,
			want:       []string{"With dev", "With prod", "shop/login", gainsAccess},
		},
		"failOpen after a new rule was merged": {
			edit:       failOpen,
			meanwhile:  allowHead,
			uncompared: 1,
			want:       []string{"failOpen"},
			wantNot:    gainsAccess,
		},
		"image update after an uncompared edit was merged": {
			edit:      updateImage,
			meanwhile: moveKeys,
			want:      []string{noChange},
			wantNot:   "shop/login",
		},
	} {
		for pipeline, run := range jobs {
			t.Run(name+"/"+pipeline, func(t *testing.T) {
				t.Parallel()
				pr := newPullRequest(t, binDir, tc.base, tc.edit, tc.meanwhile)
				pr.labels = []string{"bug"}
				report, passed := run(pr)
				// A reviewer accepts one edit at a time.
				for range tc.uncompared {
					value := editValuePattern.FindStringSubmatch(report)
					if passed || !strings.Contains(report, incomplete) || value == nil {
						t.Fatalf("with the labels %q, passed = %t, want a failure and an edit to accept:\n%s", pr.labels, passed, report)
					}
					pr.labels = append(pr.labels, value[1])
					report, passed = run(pr)
				}
				if !passed || strings.Contains(report, incomplete) {
					t.Errorf("with the labels %q, passed = %t, want a complete comparison that passes:\n%s", pr.labels, passed, report)
				}
				if got, want := strings.Contains(report, disregarded), tc.uncompared > 0; got != want {
					t.Errorf("the report mentions disregarded edits: %t, want %t:\n%s", got, want, report)
				}
				for _, want := range tc.want {
					if !strings.Contains(report, want) {
						t.Errorf("the report lacks %q:\n%s", want, report)
					}
				}
				if tc.wantNot != "" && strings.Contains(report, tc.wantNot) {
					t.Errorf("the report has %q, want only the pull request's own changes:\n%s", tc.wantNot, report)
				}
			})
		}
	}
}
