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

	"github.com/gowaypoint/gowaypoint/authz/x/lint"
)

// The forms of findings for the places where changes are reviewed. All of them name a file by its path from the folder in which the command runs, which has
// to be the root of the repository for a review to find it.

// aboutLint is the page that explains the rules.
const lintRulesURL = "https://github.com/gowaypoint/gowaypoint/blob/main/docs/reference/policy-lint-rules.md"

// sarif is a log of the Static Analysis Results Interchange Format, version 2.1.0, as far as it is written here:
// https://docs.oasis-open.org/sarif/sarif/v2.1.0/sarif-v2.1.0.html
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
	// PartialFingerprints say which finding it is when its line has moved.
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

// levels are the words of SARIF and of GitHub's annotations for a severity.
var severityNames = map[lint.Severity]struct{ sarif, github, gitlab string }{
	lint.Error: {"error", "error", "critical"}, lint.Warning: {"warning", "warning", "major"},
	lint.Info: {"note", "notice", "info"},
}

func writeSARIF(cmd *cobra.Command, findings []lint.Finding) error {
	run := sarifRun{ColumnKind: "utf16CodeUnits", Results: []sarifResult{}}
	run.Tool.Driver = sarifDriver{Name: "waypoint authz lint", InformationURI: lintRulesURL}
	rules := lint.Rules()
	for _, r := range rules {
		rule := sarifRule{ID: r.ID, ShortDescription: sarifText{r.Summary}, HelpURI: lintRulesURL + "#rules"}
		rule.DefaultConfiguration.Level = severityNames[r.Severity].sarif
		run.Tool.Driver.Rules = append(run.Tool.Driver.Rules, rule)
	}
	for i := range findings {
		f := &findings[i]
		result := sarifResult{
			RuleID: f.Rule, RuleIndex: slices.IndexFunc(rules, func(r lint.Rule) bool { return r.ID == f.Rule }),
			Level: severityNames[f.Severity].sarif,
			Message: sarifText{
				escapeSARIF(f.Object+": "+f.Text) + ".\n" + escapeSARIF(remedySentence(f)) + ".",
			},
			Locations:           make([]sarifLocation, 1),
			PartialFingerprints: map[string]string{"finding/v1": fingerprint(f)},
		}
		at := &result.Locations[0].PhysicalLocation
		at.ArtifactLocation.URI = (&url.URL{Path: repoRelativePath(f.Place.File)}).String()
		at.Region.StartLine = max(f.Place.Line, 1)
		run.Results = append(run.Results, result)
	}
	return writeJSON(cmd, sarifLog{
		"https://docs.oasis-open.org/sarif/sarif/v2.1.0/errata01/os/schemas/sarif-schema-2.1.0.json", "2.1.0",
		[]sarifRun{run},
	})
}

// sarifPlain escapes what SARIF interprets in a message: square brackets form
// links (section 3.11.6) and braces form placeholders (section 3.11.5).
func escapeSARIF(text string) string {
	return strings.NewReplacer(`\`, `\\`, "[", `\[`, "]", `\]`, "{", "{{", "}",
		"}}").Replace(lint.EscapeControlChars(text))
}

// remedy begins a sentence.
func remedySentence(f *lint.Finding) string {
	text := f.Remedy()
	return strings.ToUpper(text[:1]) + text[1:]
}

// reviewed is a path as a repository has it.
func repoRelativePath(file string) string {
	if here, err := os.Getwd(); err == nil && filepath.IsAbs(file) { // as of $GITHUB_WORKSPACE
		if within, err := filepath.Rel(here, file); err == nil && filepath.IsLocal(within) {
			file = within
		}
	}
	return filepath.ToSlash(filepath.Clean(file))
}

// fingerprint is the same for a finding whose line has moved.
func fingerprint(f *lint.Finding) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join([]string{
		f.Rule, f.Object, f.Field, f.Text, repoRelativePath(f.Place.File),
	}, "\n"))))[:32]
}

// writeAnnotations writes GitHub's workflow commands, which show findings beside the lines of a change.
func writeGitHubAnnotations(w io.Writer, findings []lint.Finding) {
	message := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A")
	property := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A", ":", "%3A", ",", "%2C")
	for _, f := range findings {
		fmt.Fprintf(w, "::%s file=%s,line=%d,title=%s::%s\n", severityNames[f.Severity].github,
			property.Replace(repoRelativePath(f.Place.File)), max(f.Place.Line, 1),
			property.Replace(f.Rule), message.Replace(f.Object+": "+f.Text+".\n"+remedySentence(&f)+"."))
	}
}

// qualityIssue is an entry of the report that GitLab shows as code quality.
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
			Description: f.Object + ": " + f.Text + ". " + remedySentence(f), CheckName: f.Rule,
			Fingerprint: fingerprint(f), Severity: severityNames[f.Severity].gitlab,
		}
		issue.Location.Path, issue.Location.Lines.Begin = repoRelativePath(f.Place.File), max(f.Place.Line, 1)
		out = append(out, issue)
	}
	return writeJSON(cmd, out)
}
