package manifest

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// This file handles files whose content is somewhere else: Git LFS pointers,
// symbolic links that are not followed, and packaged Helm charts.

// lfsPointerPrefix starts the text that Git stores in place of a large file.
const lfsPointerPrefix = "version https://git-lfs.github.com/spec/"

// maxLinkBytes is the length of the longest path on Linux.
const maxLinkBytes = 4096

// checkoutProblem says why the named file, which holds text, lacks its real
// content, and how to get it. It returns "" for an ordinary file.
func checkoutProblem(file string, text []byte) string {
	dir := filepath.Dir(file)
	switch {
	case bytes.HasPrefix(text, []byte(lfsPointerPrefix)):
		return "is a Git LFS pointer; run `git lfs install` and `git -C " + shellPath(dir) + " lfs pull`"
	case isLinkText(dir, text):
		return "is a symbolic link that was checked out as text; run `git -C " + shellPath(dir) +
			" -c core.symlinks=true checkout " + shellPath("./"+filepath.Base(file)) + "`"
	}
	return ""
}

// isLinkText reports whether text, the content of a file in dir, looks like a
// relative path. With core.symlinks=false, which is the default on Windows, Git
// writes a link's target to a regular file, without a line end.
func isLinkText(dir string, text []byte) bool {
	if len(text) == 0 || len(text) > maxLinkBytes || bytes.ContainsAny(text, "\r\n\x00") {
		return false
	}
	if bytes.ContainsAny(text, "#:{") || bytes.HasPrefix(text, []byte("- ")) {
		return false // one line of YAML or JSON
	}
	target := string(text)
	if strings.HasPrefix(target, "../") || hasExtension(target, ".yaml", ".yml", ".json", ".tgz") {
		return true
	}
	info, err := os.Stat(filepath.Join(dir, target))
	return err == nil && info.IsDir()
}

// skipIfNotCheckedOut reports whether a manifest lacks its real content. If so, it
// records the file as skipped input or as an error, because it may hold policies.
func (r *manifestReader) skipIfNotCheckedOut(file string, text []byte) bool {
	problem := checkoutProblem(file, text)
	if problem == "" {
		return false
	}
	if !r.maySkipInvalidFile() {
		r.addFileError(file, problem)
		return true
	}
	skipped := Skipped{File: file, Impact: ImpactUnknown, Reason: problem + ", or " + r.excludeStep(file)}
	if hasExtension(file, ".json") && r.placement.deployment == "" {
		skipped.Impact = ImpactNone // Large JSON that nothing refers to is data.
	}
	r.addSkipped(skipped, r.indirectContent(file, text))
	return true
}

// indirectContent returns what is known about the content for which a file with
// the given text stands, so that its digest changes with the target of a link.
func (r *manifestReader) indirectContent(file string, text []byte) []byte {
	// A template that cannot be read may use any value of its chart.
	r.templateDependencies(file, []byte(".Values"), true)
	if bytes.HasPrefix(text, []byte(lfsPointerPrefix)) {
		return text
	}
	target := filepath.Join(filepath.Dir(file), string(text))
	chart, _ := readPackagedChart(target)
	return slices.Concat(text, chart, essentialText(target, readFileWithinLimit(target)))
}

// reportIfIndirect reports f, which nothing deploys directly, if it stands for
// manifests or templates that were not read. It returns false for any other file.
func (p *deploymentPlanner) reportIfIndirect(f *foundFile) bool {
	isPackage := hasExtension(f.name, ".tgz") // as "helm package" names it
	if (isPackage || strings.HasSuffix(f.name, ".tar.gz")) && p.reportIfPackagedChart(f) {
		return true
	}
	if f.size > maxLinkBytes {
		return false
	}
	text := readFileWithinLimit(f.name)
	problem := checkoutProblem(f.name, text)
	isInput := isPackage || isTemplateFile(f.name)
	// A pointer with another name is data, but a link to a directory can have any.
	if problem == "" || (!isInput && bytes.HasPrefix(text, []byte(lfsPointerPrefix))) {
		return false
	}
	p.enqueue(func(r *manifestReader) {
		skipped := Skipped{File: f.name, Reason: problem + ", or " + r.excludeStep(f.name), LeftOut: true}
		content := r.indirectContent(f.name, text)
		if isInput && !f.hidden {
			r.addSkipped(skipped, content)
		} else {
			r.set.OpaqueInputs = append(r.set.OpaqueInputs, r.withDigest(skipped, content))
		}
	})
	return true
}

// reportIfPackagedChart reports the archive f if it holds a Helm chart, and returns
// false otherwise.
func (p *deploymentPlanner) reportIfPackagedChart(f *foundFile) bool {
	digest, hasPolicies := readPackagedChart(f.name)
	if digest == nil {
		return false
	}
	chart := cmp.Or(enclosingChart(f.name), f.name)
	isDeployed := !f.hidden
	if parent, _ := p.find(filepath.Join(chart, "Chart.yaml")); parent != nil && p.isDisabled(&parent.foundPath) {
		isDeployed = false
	}
	p.enqueue(func(r *manifestReader) {
		reason := "is a packaged Helm chart; " + r.renderStep("helm template "+shellPath(chart), chart)
		if hasPolicies && isDeployed {
			r.addSkipped(Skipped{File: f.name, Reason: reason, Impact: ImpactPolicy}, digest)
		} else {
			r.addOpaque(SourceLocation{File: f.name}, reason, digest)
		}
	})
	return true
}

// maxChartBytes is the size up to which Helm unpacks a chart.
const maxChartBytes = 100 << 20

// readPackagedChart returns a hash of the files in a packaged Helm chart, and
// whether a template has policies. The hash is nil for any other file. It leaves
// out timestamps, which change whenever a chart is packaged.
func readPackagedChart(name string) (digest []byte, hasPolicies bool) {
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		return nil, false
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, false
	}
	defer f.Close() //nolint:errcheck // The file was only read.
	unpacked, err := gzip.NewReader(f)
	if err != nil {
		return nil, false
	}
	archive := tar.NewReader(io.LimitReader(unpacked, maxChartBytes))
	hash := sha256.New()
	isChart := false
	left := int64(maxChartBytes) // A sparse file is larger than its part of the stream.
	// Helm cannot install a damaged archive, so an error only ends the search.
	for h, err := archive.Next(); err == nil; h, err = archive.Next() {
		if h.Size > left {
			break
		}
		left -= h.Size
		text, err := io.ReadAll(archive)
		if err != nil {
			break
		}
		isChart = isChart || path.Base(h.Name) == "Chart.yaml"
		hasPolicies = hasPolicies || (strings.Contains(h.Name, "/templates/") && textDefinesIstioPolicies(text))
		fmt.Fprintf(hash, "%q %x\n", h.Name, sha256.Sum256(text))
	}
	if !isChart {
		return nil, false
	}
	return hash.Sum(nil), hasPolicies
}

// skipsHiddenLink reports whether the walker leaves out the hidden symbolic link
// at p. It follows only links to files, because a directory would otherwise be
// known by its hidden name.
func (w *inputFileWalker) skipsHiddenLink(p foundPath) bool {
	info, err := os.Stat(p.name)
	if err != nil || !info.IsDir() {
		return err != nil // Editors lock a file with a broken link.
	}
	// Tools link to their caches by absolute paths, which no repository can use.
	target, err := os.Readlink(p.name)
	if err == nil && !filepath.IsAbs(target) && !p.parent.hidden && !w.skips(p.name) {
		w.enqueue(func(r *manifestReader) {
			r.addOpaque(SourceLocation{File: p.name},
				"is a hidden link to a directory; to evaluate it, pass --include "+r.pattern(p.name), []byte(target))
		})
	}
	return true
}
