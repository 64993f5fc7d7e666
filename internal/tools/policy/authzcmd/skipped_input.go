package authzcmd

import (
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// A skippedFile is an input file that could not be evaluated. It is an entry of
// "skippedFiles" in the JSON output.
type skippedFile struct {
	manifest.Skipped
	// MayAffectResult is true if evaluating this file could change the result.
	MayAffectResult bool `json:"affectsResult"`
}

// skippedFiles lists the relevant input files that a subcommand could not
// evaluate. Every subcommand includes the list in its output, and exits with
// code 2 if one of the files could affect the result.
type skippedFiles []skippedFile

// listSkippedManifestFiles returns the manifest files in set that could not be
// evaluated. It marks the files that could affect decisions for the given
// targets, or for any policy if no target is given.
func listSkippedManifestFiles(set *manifest.Set, targets ...istio.Object) skippedFiles {
	var out skippedFiles
	for i := range set.SkippedInputs {
		skipped := &set.SkippedInputs[i]
		out = append(out, skippedFile{Skipped: *skipped, MayAffectResult: set.MayAffect(skipped, targets...)})
	}
	return out
}

// listUnevaluatedManifestFiles returns the manifest files in set that could not
// be evaluated. It marks the files that could affect any policy, or that could
// change which proxies serve a Service. The set may be nil.
func listUnevaluatedManifestFiles(set *manifest.Set) skippedFiles {
	if set == nil {
		return skippedFiles{}
	}
	out := append(skippedFiles{}, listSkippedManifestFiles(set)...)
	for i := range out {
		out[i].MayAffectResult = out[i].Impact >= manifest.ImpactEnforcingProxies
	}
	return out
}

// parseTargetFlag parses name, the value of --for, and returns the target in a
// one-element slice. It returns nil if name is not a valid target.
func parseTargetFlag(name, namespace string) []istio.Object {
	o, err := manifest.ParseObjectInNamespace(name, namespace)
	if err != nil {
		return nil
	}
	return []istio.Object{o}
}

// relevant returns the skipped files that could affect the result.
func (s skippedFiles) relevant() []manifest.Skipped {
	var out []manifest.Skipped
	for i := range s {
		if s[i].MayAffectResult {
			out = append(out, s[i].Skipped)
		}
	}
	return out
}

func (s skippedFiles) anyRelevant() bool {
	return len(s.relevant()) > 0
}

// relevantNames returns the first few names of the skipped files that
// could affect the result.
func (s skippedFiles) relevantNames() string {
	var names []string
	for _, skipped := range s.relevant() {
		names = appendUnique(names, []string{lint.EscapeControlChars(skipped.File)})
	}
	return abbreviate(names)
}

// writeNotice writes a line that names the skipped files that could affect the
// result, if there are any. The line starts with prefix, which can make it a
// comment in YAML output.
func (s skippedFiles) writeNotice(w io.Writer, prefix string) {
	if s.anyRelevant() {
		fmt.Fprintf(w, "%sincomplete: the result depends on skipped input: %s\n", prefix, s.relevantNames())
	}
}

// err returns an error if any of the manifest files that could not be loaded
// might change the command's result. The error makes the command exit with
// status 2.
func (s skippedFiles) err() error {
	if s.anyRelevant() {
		return exitStatus(exitError)
	}
	return nil
}

// warnSkippedFiles explains on standard error why the files were skipped. Without
// -v, it prints one warning for each cause, and only the first few.
func (in *inputFlags) warnSkippedFiles(cmd *cobra.Command, skipped []manifest.Skipped) {
	for _, warning := range describeAllSkipped(skipped, in.verbose) {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning:", warning)
	}
}

// onePerStep returns the first entry of all for each [manifest.Skipped.Step].
func onePerStep(all []manifest.Skipped) []manifest.Skipped {
	seen := map[string]bool{}
	return slices.DeleteFunc(slices.Clone(all), func(k manifest.Skipped) bool {
		isRepeat := seen[k.Step()]
		seen[k.Step()] = true
		return isRepeat
	})
}

func describeAllSkipped(all []manifest.Skipped, verbose bool) (out []string) {
	if !verbose {
		all = onePerStep(all)
	}
	for i := range all {
		if i == maxListedItems && !verbose {
			return append(out, fmt.Sprintf("%s of the input could not be evaluated (use -v to list all)",
				plural.Count(len(all)-i, "more part", "more parts")))
		}
		out = append(out, lint.EscapeControlChars(all[i].Location().String()+" "+all[i].Reason))
	}
	return out
}
