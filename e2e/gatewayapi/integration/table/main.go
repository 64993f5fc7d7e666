// Command table writes the outcomes of Istio's tests with gowaypoint and with
// Envoy to reports/istio.md. It fails if Envoy passes a test
// that gowaypoint does not.
//
//	go run ./integration/table -commit COMMIT -page reports/istio.md reports
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/images"
	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/integration"
)

func main() {
	page := flag.String("page", "", "Markdown file whose table to replace")
	commit := flag.String("commit", "", "commit of gowaypoint that was tested")
	flag.Parse()
	if err := updateResultsTable(*page, flag.Arg(0), *commit); err != nil {
		fmt.Fprintln(os.Stderr, "table:", err)
		os.Exit(1)
	}
}

func updateResultsTable(page, dir, commit string) error {
	if page == "" || dir == "" || commit == "" {
		return errors.New("usage: table -commit COMMIT -page PAGE FOLDER")
	}
	source, err := images.PathInIstioModule(context.Background(), integration.IstioTestPackagePath)
	if err != nil {
		return err
	}
	tests, err := integration.ListTests(source)
	if err != nil {
		return err
	}
	ours, err := integration.ReadOutcomes(dir, "gowaypoint")
	if err != nil {
		return err
	}
	envoy, err := integration.ReadOutcomes(dir, "envoy")
	if err != nil {
		return err
	}
	text, err := os.ReadFile(page)
	if err != nil {
		return err
	}
	updated, err := replaceTable(string(text), renderTable(tests, ours, envoy, commit))
	if err != nil {
		return fmt.Errorf("%s: %w", page, err)
	}
	// Documentation is world-readable.
	if err := os.WriteFile(page, []byte(updated), 0o644); err != nil {
		return err
	}
	return checkParity(tests, ours, envoy)
}

// These HTML comments delimit the generated table in the page.
const (
	tableBeginMarker = "<!-- make conformance writes what follows -->\n"
	tableEndMarker   = "<!-- up to here -->\n"
)

// replaceTable returns the Markdown page with its generated results table
// replaced by the given table. The old table is the text between
// tableBeginMarker and tableEndMarker.
func replaceTable(page, table string) (string, error) {
	before, rest, ok := strings.Cut(page, tableBeginMarker)
	_, after, ended := strings.Cut(rest, tableEndMarker)
	if !ok || !ended {
		return "", fmt.Errorf("the page lacks one of the markers %q and %q", tableBeginMarker, tableEndMarker)
	}
	return before + tableBeginMarker + table + tableEndMarker + after, nil
}

const outcomeNotRun = "not run" // a new test, or an interrupted run

// renderTable returns Markdown tables with one row for each test that was run,
// by whether a waypoint handles its traffic, and one row for each reason why
// other tests were not run.
func renderTable(tests []string, ours, envoy map[string]string, commit string) string {
	var rows, unrelated strings.Builder
	passed := 0
	reasons := map[string][]string{}
	for _, test := range tests {
		reason := integration.ExclusionReason(test)
		row := fmt.Sprintf("| %s | %s | %s |\n", test, cmp.Or(ours[test], outcomeNotRun), cmp.Or(envoy[test], outcomeNotRun))
		switch {
		case reason != "":
			reasons[reason] = append(reasons[reason], test)
		case ours[test] == integration.OutcomeSkip && envoy[test] == integration.OutcomeSkip:
			reasons[integration.SkippedByIstioReason] = append(reasons[integration.SkippedByIstioReason], test)
		case !integration.HasWaypointTraffic(test):
			unrelated.WriteString(row)
		default:
			rows.WriteString(row)
			if ours[test] == integration.OutcomePass {
				passed++
			}
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "\nAt commit %s, gowaypoint passes %d tests that send traffic through a waypoint.\n", commit, passed)
	b.WriteString("\n| Test with traffic through a waypoint | gowaypoint | Envoy |\n|---|---|---|\n" + rows.String())
	b.WriteString(renderTrafficCases(ours, envoy))
	b.WriteString("\n| Test without such traffic | With gowaypoint | With Envoy |\n|---|---|---|\n" + unrelated.String())
	b.WriteString("\n| Why the test is not run | Tests |\n|---|---|\n")
	for _, reason := range slices.Sorted(maps.Keys(reasons)) {
		fmt.Fprintf(&b, "| %s | %s |\n", reason, strings.Join(reasons[reason], ", "))
	}
	b.WriteString("\n")
	return b.String()
}

// renderTrafficCases returns a Markdown table that counts the passing cases in
// each group of Istio's traffic suite.
func renderTrafficCases(ours, envoy map[string]string) string {
	groups := map[string][]string{}
	for _, name := range trafficCases(ours) {
		group := strings.Split(name, "/")[1]
		groups[group] = append(groups[group], name)
	}
	var b strings.Builder
	b.WriteString("\n| Cases of " + integration.TrafficTest + " | gowaypoint passes | Envoy passes |\n|---|---|---|\n")
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		b.WriteString("| " + group + " |")
		for _, outcomes := range []map[string]string{ours, envoy} {
			passed := 0
			for _, name := range groups[group] {
				if outcomes[name] == integration.OutcomePass {
					passed++
				}
			}
			fmt.Fprintf(&b, " %d of %d |", passed, len(groups[group]))
		}
		b.WriteString("\n")
	}
	return b.String()
}

// trafficCases returns the sorted names of the traffic suite's cases that ran.
func trafficCases(outcomes map[string]string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(outcomes)), func(name string) bool {
		return !strings.HasPrefix(name, integration.TrafficTest+"/")
	})
}

// checkParity returns an error that lists the tests and cases that Envoy passes
// and gowaypoint does not.
func checkParity(tests []string, ours, envoy map[string]string) error {
	var names []string
	for _, test := range slices.Concat(tests, trafficCases(envoy)) {
		if integration.ExclusionReason(test) == "" && envoy[test] == integration.OutcomePass &&
			ours[test] != integration.OutcomePass {
			names = append(names, test)
		}
	}
	if len(names) > 0 {
		return fmt.Errorf("gowaypoint does not pass these tests, which Envoy passes: %s", strings.Join(names, ", "))
	}
	return nil
}
