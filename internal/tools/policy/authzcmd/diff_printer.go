package authzcmd

import (
	"cmp"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A diffPrinter writes one report of "waypoint authz diff".
type diffPrinter struct {
	*policydiff.DiffReport
	flags       *diffFlags
	input       *diffInput
	disregarded []string // the objects that --disregard names
}

func (p *diffPrinter) write(w io.Writer) error {
	switch p.flags.outputFormat {
	case "json":
		return p.writeJSON(w)
	case "markdown":
		p.writeVariants(w, "# With %s\n\n")
		p.writeMarkdown(w)
	default:
		p.writeVariants(w, "with %s:\n")
		p.writeText(w)
	}
	return nil
}

// writeVariants writes a heading, if the input has several variants.
func (p *diffPrinter) writeVariants(w io.Writer, format string) {
	var names []string
	for _, dir := range p.Variants {
		names = append(names, cmp.Or(dir, "the base files"))
	}
	if names != nil {
		fmt.Fprintf(w, format, strings.Join(names, ", "))
	}
}

func (p *diffPrinter) writeJSON(w io.Writer) error {
	type difference struct {
		Targets  []string `json:"targets"`
		Protocol string   `json:"protocol"`
		*policydiff.Report
		Commands []string `json:"commands"` // one for each change
		Removed  bool     `json:"removed,omitempty"`
	}
	var differences []difference
	for _, d := range p.Differences {
		commands := []string{}
		for i := range d.Changes {
			commands = append(commands, p.checkCommand(d, &d.Changes[i]))
		}
		differences = append(differences, difference{destinationNames(d), protocolOf(d), d.Report, commands, d.Removed})
	}
	return encodeJSON(w, struct {
		Method       string                   `json:"method"`
		Differences  []difference             `json:"differences"`
		OldNames     map[string]string        `json:"oldNames,omitempty"`
		NotCompared  []string                 `json:"notCompared"`
		SkippedInput []policydiff.SkippedFile `json:"skippedInput,omitempty"`
	}{p.Method, differences, p.OldNames, p.describeUncompared(), p.Files.Skipped})
}

func destinationNames(d *policydiff.Difference) (names []string) {
	for _, destination := range d.Destinations {
		names = append(names, destination.Name)
	}
	return names
}

func protocolOf(d *policydiff.Difference) string {
	if d.TCP {
		return "TCP"
	}
	return "HTTP"
}

func (p *diffPrinter) stoppedAtLimit() bool {
	return slices.ContainsFunc(p.OpenEdits(), func(e policydiff.UncomparedEdit) bool { return e.IsSearchLimit })
}

// checkCommand returns the "waypoint authz check" command that evaluates the example of
// change against the new input.
func (p *diffPrinter) checkCommand(d *policydiff.Difference, change *policydiff.DecisionChange) string {
	flags := p.flags
	command := "waypoint authz check" + flags.cluster.arguments
	add := func(flag string, values ...string) {
		for _, value := range values {
			if value != "" {
				command += " " + flag + " " + query.ShellQuote(value)
			}
		}
	}
	add("-f", flags.files...)
	add("--for", d.Destinations[0].Name)
	add("--waypoint", flags.Waypoint)
	add("--disregard", strings.Join(p.disregarded, ","))
	add("--pods", flags.dataplane)
	add("--path-normalization", flags.pathNormalization)
	if flags.namespace != "default" || flags.cluster.enabled {
		command += " --namespace " + query.ShellQuote(flags.namespace)
	}
	add("--trust-domain", strings.Join(flags.trustDomains, ","))
	add("--istio", flags.istioVersion)
	add("--variant", p.Variant)
	// check rejects a pattern that matches only in the old input.
	isUnused := func(pattern string) bool { return !slices.Contains(p.Manifests.MatchedPatterns, pattern) }
	add("--exclude", slices.DeleteFunc(slices.Clone(flags.excludePatterns), isUnused)...)
	add("--include", slices.DeleteFunc(slices.Clone(flags.includePatterns), isUnused)...)
	for _, name := range p.input.undeployed {
		if strings.HasPrefix(strings.ToLower(filepath.Base(name)), "kustomization") {
			name = filepath.Dir(name)
		}
		add("--exclude", name)
	}
	return command + " " + change.ExampleRequest.ShellArgs()
}
