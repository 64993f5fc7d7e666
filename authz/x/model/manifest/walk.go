package manifest

import (
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// An inputFileWalker finds the input files under the paths passed to Load.
// Reading waits until all files are known, because a kustomization may list one
// as a patch or place it in a namespace. The result is a list of steps, which
// serves all variants of the input.
type inputFileWalker struct {
	inputDirs
	paths     []string // all that were passed to Load, cleaned
	options   *Options
	workDir   string
	steps     []*readStep
	meshFiles meshFiles

	files      []*foundFile          // in input order
	dirs       []*foundDir           // in input order
	fileByPath map[string]*foundFile // by absolute path
	dirByPath  map[string]*foundDir  // by absolute path
	// visitedRealDirs holds the visited directories with symbolic links
	// resolved, to detect cycles.
	visitedRealDirs map[string]*foundDir
	matchedPatterns map[string]bool
	// manifestCount counts what may be a manifest, even if it is excluded.
	manifestCount int
	totalBytes    int64
}

// A foundPath is a file or directory that the walker has found.
type foundPath struct {
	name   string
	parent *foundDir // nil if the walk started here
	// passed is true if the caller asked for this path, as an input path or in
	// Options.Include.
	passed bool
	// outside is true if the path is not below an input path, and was found by
	// following a reference.
	outside bool
	hidden  bool
}

type foundFile struct {
	foundPath
	size int64
	// named is true for an input path, whose errors are never skipped.
	named   bool
	problem string // why the input path cannot be read
	regular bool
	read    func() ([]byte, error) // reads the file only once
}

// text returns the content of f as UTF-8, or nil if it cannot be read. It keeps
// only manifests in memory.
func (f *foundFile) text() []byte {
	if !isManifest(f.name) || !f.regular || f.size > MaxInputBytes {
		return readFileWithinLimit(f.name)
	}
	data, _ := f.read()        //nolint:errcheck // readFile reports the error.
	data, _ = DecodeText(data) //nolint:errcheck // So does parseSource.
	return data
}

type foundDir struct {
	foundPath
	files         []*foundFile
	dirs          []*foundDir
	kustomization *kustomization // nil if there is none
}

const stdinName = "standard input"

// planInput finds the files below paths, and decides how to read each.
func planInput(paths []string, o Options) *inputFileWalker {
	w := &inputFileWalker{
		options:         &o,
		fileByPath:      map[string]*foundFile{},
		dirByPath:       map[string]*foundDir{},
		visitedRealDirs: map[string]*foundDir{},
		matchedPatterns: map[string]bool{},
	}
	var err error
	if w.workDir, err = os.Getwd(); err != nil {
		w.enqueueError(".", errorWithoutPath(err))
		return w
	}
	// A stray word can be followed by a path such as /, which would take long to walk.
	for _, path := range paths {
		if _, err := os.Stat(path); err != nil && path != "-" {
			w.enqueueError(path, errorWithoutPath(err))
		}
	}
	if len(w.steps) > 0 {
		return w
	}
	for _, path := range paths {
		w.paths = append(w.paths, filepath.Clean(path))
		w.walkPath(path)
	}
	if o.SkipUnreadable {
		w.readDeployments()
	} else {
		w.readAllFiles()
	}
	return w
}

// read runs steps, which are all or some of w.steps.
func (w *inputFileWalker) read(steps []*readStep) (*Set, error) {
	r := newManifestReader(*w.options)
	r.inputDirs = w.inputDirs
	r.meshFiles = w.meshFiles
	r.set.MatchedPatterns = slices.Sorted(maps.Keys(w.matchedPatterns))
	return r.readSteps(steps)
}

// enqueue adds a step that every variant includes.
func (w *inputFileWalker) enqueue(f func(*manifestReader)) {
	w.steps = append(w.steps, &readStep{report: f})
}

func (w *inputFileWalker) enqueueError(file, problem string) {
	w.enqueue(func(r *manifestReader) { r.addFileError(file, problem) })
}

// absPath returns path as an absolute path, which is the key under which the
// walker tracks it.
func (w *inputFileWalker) absPath(path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(w.workDir, path)
}

// matches reports whether the named file or directory matches one of the
// patterns of Options.Exclude or Options.Include, and records those that match.
func (w *inputFileWalker) matches(patterns []string, name string) bool {
	found := false
	for _, pattern := range patterns {
		forms := []string{filepath.Clean(name), w.relativeToInput(name)}
		if !strings.HasPrefix(pattern, "./") {
			forms = append(forms, filepath.Base(name))
		}
		clean := filepath.Clean(pattern)
		for _, form := range forms {
			if is, err := filepath.Match(clean, form); clean == form || (err == nil && is) {
				w.matchedPatterns[pattern] = true
				found = true
			}
		}
	}
	return found
}

// isExcluded reports whether the caller excluded path or one of its parent
// directories.
func (w *inputFileWalker) isExcluded(path string) bool {
	for ; filepath.Dir(path) != path && filepath.Base(path) != ".."; path = filepath.Dir(path) {
		if slices.Contains(w.inputDirs, path) {
			break
		}
		if w.matches(w.options.Exclude, path) {
			return true
		}
	}
	return false
}

// walkPath finds the files for one of the paths passed to Load.
func (w *inputFileWalker) walkPath(path string) {
	if path == "-" {
		w.readStdin()
		return
	}
	info, err := os.Stat(path)
	if err != nil {
		w.addUnreadable(path, errorWithoutPath(err))
		return
	}
	path = filepath.Clean(path)
	if isKustomizationFile(path) {
		path = filepath.Dir(path)
	} else if !info.IsDir() {
		f := w.addFile(foundPath{name: path}, info)
		f.passed = true
		f.named = true
		f.hidden = false
		return
	}
	w.inputDirs = append(w.inputDirs, path)
	before := w.manifestCount
	known := w.dirByPath[w.absPath(path)]
	if known != nil && !known.hidden {
		known.passed = true
		return
	}
	d := w.walkDir(foundPath{name: path, passed: true})
	if d == nil || known != nil || w.manifestCount > before {
		return
	}
	if d.kustomization == nil {
		w.addUnreadable(path, "no manifests found (*.yaml, *.yml, *.json)")
	} else if !w.options.SkipUnreadable {
		w.addUnreadable(path,
			"the kustomization has only external resources and was not built; pass the output of `kubectl kustomize "+query.ShellPath(path)+"` instead")
	}
}

func (w *inputFileWalker) readStdin() {
	if w.options.Stdin == nil {
		w.addUnreadable("-", "standard input is not available")
		return
	}
	data, err := io.ReadAll(io.LimitReader(w.options.Stdin, MaxInputBytes+1))
	if err != nil {
		w.addUnreadable(stdinName, err.Error())
		return
	}
	w.files = append(w.files, &foundFile{
		foundPath: foundPath{name: stdinName, passed: true},
		size:      int64(len(data)),
		named:     true,
		read:      func() ([]byte, error) { return data, nil },
	})
}

// addUnreadable adds an input path whose error is reported in input order.
func (w *inputFileWalker) addUnreadable(name, problem string) {
	w.files = append(w.files, &foundFile{foundPath: foundPath{name: name, passed: true}, named: true, problem: problem})
}

// addFile returns the file at p, and adds it if it is new.
func (w *inputFileWalker) addFile(p foundPath, info os.FileInfo) *foundFile {
	f := w.fileByPath[w.absPath(p.name)]
	if f == nil {
		f = &foundFile{foundPath: p, size: info.Size(), regular: info.Mode().IsRegular()}
		f.read = sync.OnceValues(func() ([]byte, error) { return os.ReadFile(p.name) })
		w.fileByPath[w.absPath(p.name)] = f
		w.files = append(w.files, f)
	}
	return f
}

// find returns the file or directory that a manifest refers to. Both are nil if
// it does not exist or is excluded.
func (w *inputFileWalker) find(path string) (*foundFile, *foundDir) {
	if abs := w.absPath(path); w.fileByPath[abs] != nil || w.dirByPath[abs] != nil {
		return w.fileByPath[abs], w.dirByPath[abs]
	}
	info, err := os.Stat(path)
	switch {
	case err != nil || w.isExcluded(path):
		return nil, nil
	case info.IsDir():
		return nil, w.walkDir(foundPath{name: path, outside: true})
	case info.Mode().IsRegular():
		return w.addFile(foundPath{name: path, outside: true}, info), nil
	}
	return nil, nil
}

// walkDir finds the files below p. It returns nil if p cannot be read.
func (w *inputFileWalker) walkDir(p foundPath) *foundDir {
	real, err := filepath.EvalSymlinks(w.absPath(p.name))
	if err != nil {
		w.enqueueError(p.name, errorWithoutPath(err))
		return nil
	}
	if d := w.visitedRealDirs[real]; d != nil {
		if d.hidden && !p.hidden && !p.outside {
			d.passed = p.passed
			d.reveal()
		}
		return d
	}
	entries, err := os.ReadDir(p.name) // sorted by name
	if err != nil {
		if !p.hidden {
			w.enqueueError(p.name, errorWithoutPath(err))
		}
		return nil
	}
	d := &foundDir{foundPath: p, kustomization: readKustomization(p.name)}
	w.visitedRealDirs[real] = d
	w.dirByPath[w.absPath(p.name)] = d
	w.dirs = append(w.dirs, d)
	for _, e := range entries {
		w.walkEntry(d, e)
	}
	return d
}

// reveal makes the hidden directory d part of the input.
func (d *foundDir) reveal() {
	d.hidden = false
	for _, f := range d.files {
		f.hidden = isHidden(f.name)
	}
	for _, sub := range d.dirs {
		if sub.parent == d && !isHidden(sub.name) {
			sub.reveal()
		}
	}
}

func isHidden(path string) bool { return strings.HasPrefix(filepath.Base(path), ".") }

// toolDirs lists the hidden directories that tools fill, which can be large.
var toolDirs = []string{".git", ".hg", ".jj", ".svn", ".cache", ".terraform", ".terragrunt-cache", ".venv"}

func (w *inputFileWalker) walkEntry(d *foundDir, e os.DirEntry) {
	p := foundPath{name: filepath.Join(d.name, e.Name()), parent: d, outside: d.outside}
	p.passed = w.matches(w.options.Include, p.name)
	p.hidden = !p.passed && (d.hidden || isHidden(p.name))
	// The files of a mounted ConfigMap link to those in "..data".
	if p.hidden && (!w.options.SkipUnreadable || slices.Contains(toolDirs, e.Name()) ||
		strings.HasPrefix(e.Name(), "..")) {
		return
	}
	info, err := os.Stat(p.name) // follows symbolic links
	// Editors lock a file with a broken link, and tools link to their caches.
	if p.hidden && e.Type()&os.ModeSymlink != 0 && (err != nil || info.IsDir()) {
		if target, _ := os.Readlink(p.name); err == nil && !filepath.IsAbs(target) { //nolint:errcheck // Stat has followed it.
			link := Skipped{File: p.name, Reason: "is a hidden link to a directory; to evaluate it, pass --include " + w.pattern(p.name)}
			w.enqueue(func(r *manifestReader) { r.addOpaque(link, []byte(target), nil) })
		}
		return
	}
	if w.matches(w.options.Exclude, p.name) {
		w.manifestCount++
		w.ignore(p.name, "file or directory", "is excluded")
		return
	}
	switch {
	case err != nil && e.Type()&os.ModeSymlink != 0 && !isManifest(p.name):
		w.ignore(p.name, "link", "is a broken symbolic link")
	case err != nil:
		w.enqueueError(p.name, errorWithoutPath(err))
	case info.IsDir():
		if sub := w.walkDir(p); sub != nil {
			if sub.parent == nil && !isInside(w.absPath(d.name), w.absPath(sub.name)) && sub != d {
				sub.parent = d
			}
			d.dirs = append(d.dirs, sub)
		}
	default:
		if !p.hidden && (isManifest(p.name) || (w.options.SkipUnreadable && isTemplateFile(p.name))) {
			w.manifestCount++
		}
		d.files = append(d.files, w.addFile(p, info))
	}
}

func isInside(path, dir string) bool {
	rest, err := filepath.Rel(dir, path)
	return err == nil && rest != "." && filepath.IsLocal(rest)
}

func isManifest(name string) bool {
	return !isKustomizationFile(name) && slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(name))
}

// chargeSize adds the size of a manifest file to the total size of all files,
// before the file is read. It returns false if the total exceeds MaxInputBytes,
// and records an error the first time that happens.
func (w *inputFileWalker) chargeSize(file string, size int64) bool {
	before := w.totalBytes
	w.totalBytes += size
	if w.totalBytes > MaxInputBytes && before <= MaxInputBytes {
		w.enqueueError(file, msgInputTooLarge)
	}
	return w.totalBytes <= MaxInputBytes
}

// readFile reads the objects of f with the given placement.
func (w *inputFileWalker) readFile(f *foundFile, at placement) {
	if f.problem != "" {
		w.enqueueError(f.name, f.problem)
		return
	}
	if !w.chargeSize(f.name, f.size) {
		return
	}
	read := func() (SourceFile, error) {
		data, err := f.read()
		return SourceFile{Name: f.name, Data: data}, err
	}
	w.steps = append(w.steps, &readStep{path: f.name, placement: at, fromDirectory: !f.named, read: read})
}

// readAllFiles reads every manifest as it is, except for kustomize patches.
func (w *inputFileWalker) readAllFiles() {
	patches := map[string]bool{}
	for _, d := range w.dirs {
		if k := d.kustomization; k != nil && k.root != nil {
			for _, name := range k.patchFiles() {
				patches[name] = true
			}
			if k.transforms() {
				w.enqueue(func(r *manifestReader) { r.addUnbuilt(d.name) })
			}
		}
	}
	for _, f := range w.files {
		switch {
		case !f.named && patches[f.name]:
			w.enqueue(func(r *manifestReader) {
				r.addNonManifest(SourceLocation{File: f.name}, "file", "is a kustomize patch")
			})
		case f.named || isManifest(f.name):
			w.readFile(f, placement{})
		default:
			w.ignoreExtension(f)
		}
	}
}

func (w *inputFileWalker) ignoreExtension(f *foundFile) {
	if !f.hidden {
		w.ignore(f.name, "file", "does not have a .yaml, .yml or .json extension")
	}
}

func (w *inputFileWalker) ignore(name, subject, reason string) {
	w.enqueue(func(r *manifestReader) { r.addUnused(SourceLocation{File: name}, subject, reason) })
}
