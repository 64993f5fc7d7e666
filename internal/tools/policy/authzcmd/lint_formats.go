package authzcmd

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// This file writes lint findings in the formats of code review tools. All
// formats name a file by its path relative to the working directory, so the
// command must run in the root of the repository for the tools to find the
// file.

// lintRulesURL is the documentation page that explains the lint rules.
const lintRulesURL = "https://github.com/gowaypoint/gowaypoint/blob/main/docs/reference/policy-lint-rules.md"

// A sarifLog is a log in the Static Analysis Results Interchange Format
// (SARIF), version 2.1.0. It has only the fields that this package writes. See
// https://docs.oasis-open.org/sarif/sarif/v2.1.0/sarif-v2.1.0.html.
type sarifLog struct {
	Schema  string     `json:"$schema"`
	Version string     `json:"version"`
	Runs    []sarifRun `json:"runs"`
}

type sarifRun struct {
	Tool struct {
		Driver sarifDriver `json:"driver"`
	} `json:"tool"`
	ColumnKind string        `json:"columnKind"`
	Results    []sarifResult `json:"results"`
}

type sarifDriver struct {
	Name           string      `json:"name"`
	InformationURI string      `json:"informationUri"`
	Rules          []sarifRule `json:"rules"`
}

type sarifText struct {
	Text string `json:"text"`
}

type sarifRule struct {
	ID                   string    `json:"id"`
	ShortDescription     sarifText `json:"shortDescription"`
	HelpURI              string    `json:"helpUri"`
	DefaultConfiguration struct {
		Level string `json:"level"`
	} `json:"defaultConfiguration"`
}

type sarifResult struct {
	RuleID    string          `json:"ruleId"`
	RuleIndex int             `json:"ruleIndex"`
	Level     string          `json:"level"`
	Message   sarifText       `json:"message"`
	Locations []sarifLocation `json:"locations"`
	// PartialFingerprints identify the finding even if its line number changes.
	PartialFingerprints map[string]string `json:"partialFingerprints"`
}

type sarifLocation struct {
	PhysicalLocation struct {
		ArtifactLocation struct {
			URI string `json:"uri"`
		} `json:"artifactLocation"`
		Region struct {
			StartLine int `json:"startLine"`
		} `json:"region"`
	} `json:"physicalLocation"`
}

// severityNames maps each lint severity to its name in SARIF, GitHub
// annotations and GitLab Code Quality reports.
var severityNames = map[lint.Severity]struct{ sarif, github, gitlab string }{
	lint.Error: {"error", "error", "critical"}, lint.Warning: {"warning", "warning", "major"},
	lint.Info: {"note", "notice", "info"},
}

func writeSARIF(cmd *cobra.Command, findings []lint.Finding) error {
	run := sarifRun{ColumnKind: "utf16CodeUnits", Results: []sarifResult{}}
	run.Tool.Driver = sarifDriver{Name: "waypoint authz lint", InformationURI: lintRulesURL}
	rules := lint.AllRuleDefinitions()
	for _, r := range rules {
		rule := sarifRule{ID: r.ID, ShortDescription: sarifText{r.Summary}, HelpURI: lintRulesURL + "#rules"}
		rule.DefaultConfiguration.Level = severityNames[r.Severity].sarif
		run.Tool.Driver.Rules = append(run.Tool.Driver.Rules, rule)
	}
	for i := range findings {
		f := &findings[i]
		result := sarifResult{
			RuleID:    f.RuleID,
			RuleIndex: slices.IndexFunc(rules, func(r lint.RuleDefinition) bool { return r.ID == f.RuleID }),
			Level:     severityNames[f.Severity].sarif,
			Message: sarifText{
				escapeSARIF(f.Object+": "+f.Message) + ".\n" + escapeSARIF(suggestedFixSentence(f)) + ".",
			},
			Locations: make([]sarifLocation, 1),
			PartialFingerprints: map[string]string{
				"finding/v2": fmt.Sprintf("%s:%d", placeFingerprint(f), f.Occurrence),
			},
		}
		at := &result.Locations[0].PhysicalLocation
		at.ArtifactLocation.URI = (&url.URL{Path: repoRelativePath(f.Location.File)}).String()
		at.Region.StartLine = max(f.Location.Line, 1)
		run.Results = append(run.Results, result)
	}
	return writeJSON(cmd, sarifLog{
		"https://docs.oasis-open.org/sarif/sarif/v2.1.0/errata01/os/schemas/sarif-schema-2.1.0.json", "2.1.0",
		[]sarifRun{run},
	})
}

// escapeSARIF escapes the characters that SARIF interprets in a message: square
// brackets form links (section 3.11.6) and braces form placeholders (section
// 3.11.5).
func escapeSARIF(text string) string {
	return strings.NewReplacer(`\`, `\\`, "[", `\[`, "]", `\]`, "{", "{{", "}",
		"}}").Replace(lint.EscapeControlChars(text))
}

// suggestedFixSentence returns the suggested fix for the lint finding f, with
// its first letter capitalized.
func suggestedFixSentence(f *lint.Finding) string {
	text := f.Advice()
	return strings.ToUpper(text[:1]) + text[1:]
}

// repoRelativePath returns file as a slash-separated path, relative to the
// working directory if file is inside it.
func repoRelativePath(file string) string {
	// Such as a path under $GITHUB_WORKSPACE.
	if here, err := os.Getwd(); err == nil && filepath.IsAbs(file) {
		if within, err := filepath.Rel(here, file); err == nil && filepath.IsLocal(within) {
			file = within
		}
	}
	return filepath.ToSlash(filepath.Clean(file))
}

// findingFingerprint returns an identifier for f that does not depend on its
// line number or the checkout's directory, but does depend on its message.
func findingFingerprint(f *lint.Finding) string {
	return fingerprint(f.RuleID, withoutWorkingDir(f.Object), f.FieldPath, withoutWorkingDir(f.Message),
		repoRelativePath(f.Location.File))
}

// withoutWorkingDir makes the paths in text relative to the working directory. They are
// absolute if the input's path is, as with $CI_PROJECT_DIR.
func withoutWorkingDir(text string) string {
	here, err := os.Getwd()
	if err != nil || here == filepath.Dir(here) {
		return text
	}
	return strings.NewReplacer(here+string(filepath.Separator), "", here, ".").Replace(text)
}

// placeFingerprint is like findingFingerprint without the message.
func placeFingerprint(f *lint.Finding) string {
	return fingerprint(f.RuleID, f.Object, f.FieldPath, repoRelativePath(f.Location.File))
}

func fingerprint(parts ...string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(parts, "\n"))))[:32]
}

// writeGitHubAnnotations writes findings as GitHub workflow commands, which
// annotate the lines of a pull request.
func writeGitHubAnnotations(w io.Writer, findings []lint.Finding) {
	message := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A")
	property := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A", ":", "%3A", ",", "%2C")
	for _, f := range findings {
		fmt.Fprintf(w, "::%s file=%s,line=%d,title=%s::%s\n", severityNames[f.Severity].github,
			property.Replace(repoRelativePath(f.Location.File)), max(f.Location.Line, 1),
			property.Replace(f.RuleID), message.Replace(f.Object+": "+f.Message+".\n"+suggestedFixSentence(&f)+"."))
	}
}

// A gitLabIssue is an entry in a GitLab Code Quality report.
type gitLabIssue struct {
	Description string `json:"description"`
	CheckName   string `json:"check_name"`
	Fingerprint string `json:"fingerprint"`
	Severity    string `json:"severity"`
	Location    struct {
		Path  string `json:"path"`
		Lines struct {
			Begin int `json:"begin"`
		} `json:"lines"`
	} `json:"location"`
}

func writeGitLabReport(cmd *cobra.Command, findings []lint.Finding) error {
	out := []gitLabIssue{}
	for i := range findings {
		f := &findings[i]
		issue := gitLabIssue{
			Description: f.Object + ": " + f.Message + ". " + suggestedFixSentence(f),
			CheckName:   f.RuleID,
			Fingerprint: findingFingerprint(f),
			Severity:    severityNames[f.Severity].gitlab,
		}
		issue.Location.Path = repoRelativePath(f.Location.File)
		issue.Location.Lines.Begin = max(f.Location.Line, 1)
		out = append(out, issue)
	}
	return writeJSON(cmd, out)
}
