// Command summary generates reports/gateway-api.md from the
// reports that the official conformance suite wrote for gowaypoint and for
// Envoy.
//
//	go run ./summary -commit COMMIT -out reports/gateway-api.md reports
package main

import (
	"cmp"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/template"

	confv1 "sigs.k8s.io/gateway-api/conformance/apis/v1"
	meshtests "sigs.k8s.io/gateway-api/conformance/tests/mesh"
	"sigs.k8s.io/yaml"
)

//go:embed page.md
var pageTemplate string

func main() {
	out := flag.String("out", "", "output file")
	commit := flag.String("commit", "", "commit of gowaypoint that was tested")
	flag.Parse()
	if err := writeSummaryPage(*out, flag.Arg(0), *commit); err != nil {
		fmt.Fprintln(os.Stderr, "summary:", err)
		os.Exit(1)
	}
}

// proxyResults holds one proxy's conformance report and the outcome of each
// test.
type proxyResults struct {
	confv1.ConformanceReport
	outcomeByTest map[string]string
}

func writeSummaryPage(out, dir, commit string) error {
	if out == "" || dir == "" || commit == "" {
		return errors.New("usage: summary -commit COMMIT -out PAGE FOLDER")
	}
	var ours, envoy proxyResults
	for name, into := range map[string]any{
		"gowaypoint": &ours.ConformanceReport, "gowaypoint-tests": &ours.outcomeByTest,
		"envoy":       &envoy.ConformanceReport,
		"envoy-tests": &envoy.outcomeByTest,
	} {
		file := filepath.Join(dir, name+".yaml")
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if err := yaml.UnmarshalStrict(text, into); err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
	}
	text, err := renderPage(&ours, &envoy, commit)
	if err != nil {
		return err
	}
	return os.WriteFile(out, []byte(text), 0o644)
}

// renderPage executes the page template with the results of both proxies.
func renderPage(ours, envoy *proxyResults, commit string) (string, error) {
	t, err := template.New("page").Parse(pageTemplate)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	err = t.Execute(&b, map[string]any{
		"Version": ours.GatewayAPIVersion, "Channel": ours.GatewayAPIChannel, "Commit": commit,
		"Profiles": conformanceProfileRows(ours, envoy), "Tests": testOutcomeRows(ours, envoy),
		"Shared":      testsFailedByBothProxies(ours, envoy),
		"Unsupported": unsupportedFeatures(ours),
	})
	return b.String(), err
}

// conformanceProfileRows returns one table row per conformance profile, with
// the number of tests that each proxy passes.
func conformanceProfileRows(ours, envoy *proxyResults) (rows []string) {
	for _, p := range ours.ProfileReports {
		row := p.Name
		for _, r := range []*proxyResults{ours, envoy} {
			at := slices.IndexFunc(r.ProfileReports, func(q confv1.ProfileReport) bool { return q.Name == p.Name })
			if at < 0 {
				row += " | not run | not run"
				continue
			}
			row += " | " + formatPassCount(&r.ProfileReports[at].Core)
			if extended := r.ProfileReports[at].Extended; extended != nil {
				row += " | " + formatPassCount(&extended.Status)
			} else {
				row += " | none"
			}
		}
		rows = append(rows, row)
	}
	slices.Sort(rows)
	return rows
}

func formatPassCount(s *confv1.Status) string {
	return fmt.Sprintf("%d of %d", s.Passed, s.Passed+s.Failed+s.Skipped)
}

// testOutcomeRows returns one table row per test, with its description and its
// outcome for each proxy.
func testOutcomeRows(ours, envoy *proxyResults) (rows []string) {
	for _, t := range meshtests.MeshConformanceTests {
		if outcome, ok := ours.outcomeByTest[t.ShortName]; ok {
			rows = append(rows, strings.Join([]string{
				t.ShortName, strings.TrimSuffix(t.Description, "."), outcome,
				cmp.Or(envoy.outcomeByTest[t.ShortName], "not run"),
			}, " | "))
		}
	}
	slices.Sort(rows)
	return rows
}

// testsFailedByBothProxies returns the sorted names of the conformance tests
// that both gowaypoint and Envoy fail.
func testsFailedByBothProxies(ours, envoy *proxyResults) (tests []string) {
	for test, outcome := range ours.outcomeByTest {
		if outcome == "fails" && envoy.outcomeByTest[test] == "fails" {
			tests = append(tests, test)
		}
	}
	slices.Sort(tests)
	return tests
}

// unsupportedFeatures returns the Gateway API features that Istio does not
// claim to support in ambient mode.
func unsupportedFeatures(r *proxyResults) (names []string) {
	for _, p := range r.ProfileReports {
		if p.Extended != nil {
			names = append(names, p.Extended.UnsupportedFeatures...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
