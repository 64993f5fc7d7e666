package manifest

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// inputDirs holds the directories that were passed to [Load]. Its methods say what
// to do about the parts of them that were not evaluated.
type inputDirs []string

// inputDirOf returns the input directory that contains name, or "" if there is none.
func (in inputDirs) inputDirOf(name string) string {
	for _, dir := range in {
		if rel, err := filepath.Rel(dir, name); err == nil && filepath.IsLocal(rel) && rel != "." {
			return dir
		}
	}
	return ""
}

// relativeToInput returns name relative to the input directory that contains it,
// or unchanged if there is none.
func (in inputDirs) relativeToInput(name string) string {
	if rel, err := filepath.Rel(in.inputDirOf(name), name); err == nil {
		return rel
	}
	return filepath.Clean(name)
}

// pattern returns the value of --exclude or --include that matches only path. It
// is relative to the input, so that it works for both sides of a comparison.
func (in inputDirs) pattern(path string) string {
	rel := in.relativeToInput(path)
	if filepath.IsLocal(rel) && filepath.Base(rel) == rel {
		rel = "./" + rel
	}
	return query.ShellQuote(rel)
}

func (in inputDirs) excludeStep(path string) string { return "pass --exclude " + in.pattern(path) }

// reviewStep is the step for input that no command turns into manifests.
func (in inputDirs) reviewStep(path string) string {
	return "review it yourself and " + in.excludeStep(path)
}

// renderStep says how to evaluate the output of command in place of path. The
// command is empty if it is unknown.
func (in inputDirs) renderStep(command, path string) string {
	if command == "" {
		return in.replaceStep("its rendered manifests", path)
	}
	return in.replaceStep("the output of `"+command+"`", path)
}

// replaceStep says how to evaluate output in place of path.
func (in inputDirs) replaceStep(output, path string) string {
	if slices.Contains(in, path) || in.inputDirOf(path) == "" {
		return "pass " + output + " instead"
	}
	return "add " + output + " to the input and " + in.excludeStep(path)
}

// substituteStep says how to resolve the placeholders in text, a part of file.
func (in inputDirs) substituteStep(file string, text []byte) string {
	if file != sourceFile(file) || !variableNamePattern().Match(text) {
		return in.renderStep("", sourceFile(file))
	}
	return in.replaceStep("the output of `envsubst < "+query.ShellPath(file)+"` (with the variables set)", file)
}

// helmStep says how to evaluate a release of a chart. "helm template" leaves out the
// release's namespace, so the command needs it too. namespace is the option of that name.
func (in inputDirs) helmStep(chart, namespace string) string {
	if namespace != defaultNamespace {
		return in.renderStep("helm template -n "+query.ShellQuote(namespace)+" -f VALUES "+query.ShellPath(chart), chart)
	}
	return in.renderStep("helm template -n NAMESPACE -f VALUES "+query.ShellPath(chart), chart) + ", and name that namespace with -n"
}

// checkoutStep says why file has text in place of its content, and how to get that.
func checkoutStep(file, text string) string {
	git := "`git -C " + query.ShellPath(filepath.Dir(file))
	if strings.HasPrefix(text, "version ") {
		return "is a Git LFS pointer; run `git lfs install` and " + git + " lfs pull`"
	}
	return "is a symbolic link that was checked out as text; run " + git +
		" -c core.symlinks=true checkout " + query.ShellPath("./"+filepath.Base(file)) + "`"
}
