// Package kustomize builds kustomizations as kubectl does, provided that they
// need only local files. It runs no other program and does not use the network.
package kustomize

import (
	"cmp"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"sigs.k8s.io/kustomize/api/konfig"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/api/resource"
	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// buildMu serializes builds. Kustomize keeps its OpenAPI schema in global
// variables, and a build redirects os.Stderr.
var buildMu sync.Mutex

// Build returns the YAML that "kubectl kustomize" would print for dir. If the
// kustomization needs the network, another program or an option, the error is a
// [manifest.BuildError].
//
// Build is safe for concurrent use, but runs one build at a time. It redirects
// [os.Stderr] while it runs, so no other goroutine may use that variable.
func Build(dir string) (output []byte, err error) {
	// Kustomize would clone a relative path such as github.com/org/repo.
	root, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	b := &build{FileSystem: filesys.MakeFsOnDisk(), dir: dir, checked: map[filesys.ConfirmedDir]bool{}}
	buildMu.Lock()
	defer buildMu.Unlock()
	defer blockNetwork(b)()
	defer discardWarnings()()
	// Kustomize panics on some mistakes, such as an empty list item.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("kustomize crashed on %s: %v", dir, cause)
		}
	}()
	options := krusty.MakeDefaultOptions()            // no plugins and no Helm
	options.Reorder = krusty.ReorderOptionUnspecified // as in kubectl; otherwise sortOptions logs a warning
	objects, err := krusty.MakeKustomizer(options).Run(b, root)
	for text, flag := range map[string]string{
		"external plugins disabled":  "--enable-alpha-plugins",
		"must specify --enable-helm": helmFlag,
		"is not in or below":         outsideFlag,
	} {
		if err != nil && strings.Contains(err.Error(), text) {
			b.need(flag, "%w", err)
		}
	}
	switch {
	case b.err != nil:
		return nil, b.err
	case b.needs.Err != nil:
		return nil, &b.needs
	case err != nil:
		return nil, err
	}
	return objects.AsYaml()
}

// discardWarnings discards the warnings about deprecated fields until restore is
// called. Kustomize writes them to os.Stderr for every build, names no file, and
// has no option to turn them off. Converting the fields first would change the
// output: patchesJson6902 runs after namePrefix but patches before it, and vars
// has no equivalent.
func discardWarnings() (restore func()) {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		return func() {}
	}
	stderr := os.Stderr
	os.Stderr = null
	logged := log.Writer() // for others, such as that about unused vars
	log.SetOutput(null)
	return func() {
		log.SetOutput(logged)
		os.Stderr = stderr
		_ = null.Close()
	}
}

const (
	helmFlag    = "--enable-helm"
	outsideFlag = "--load-restrictor=LoadRestrictionsNone"
)

// A build is the file system of one call to Build. Kustomize runs git for a
// directory that looks like a repository, and has no option for that. Only a
// kustomization file can name a directory, so a build withholds those that do.
// For downloads, see network.go.
type build struct {
	filesys.FileSystem
	dir     string
	checked map[filesys.ConfirmedDir]bool
	needs   manifest.BuildError
	err     error // why kubectl would fail too
}

// CleanedAbs implements [filesys.FileSystem]. Kustomize calls it before it reads
// any file.
func (b *build) CleanedAbs(path string) (filesys.ConfirmedDir, string, error) {
	if slices.Contains(konfig.RecognizedKustomizationFileNames(), filepath.Base(path)) {
		b.check(filepath.Dir(path))
	}
	if err := cmp.Or(b.err, b.needs.Err); err != nil {
		return "", "", err
	}
	return b.FileSystem.CleanedAbs(path)
}

// need records a reason why only kubectl can build the kustomization, and the
// flag that it requires, if any.
func (b *build) need(flag, format string, args ...any) {
	b.needs.Err = cmp.Or(b.needs.Err, fmt.Errorf(format, args...))
	b.addFlag(flag)
}

func (b *build) addFlag(flag string) {
	if flag != "" && !slices.Contains(b.needs.Flags, flag) {
		b.needs.Flags = append(b.needs.Flags, flag)
	}
}

// check examines the kustomization files in dir. It also examines those that
// they include, to find all the flags that kubectl needs.
func (b *build) check(dir string) {
	real, _, err := b.FileSystem.CleanedAbs(dir)
	if err != nil || b.checked[real] {
		return
	}
	b.checked[real] = true
	for _, name := range konfig.RecognizedKustomizationFileNames() {
		data, err := b.ReadFile(real.Join(name))
		if err != nil {
			continue // kustomize cannot read it either
		}
		k := &types.Kustomization{}
		if err := k.Unmarshal(data); err != nil {
			b.err = cmp.Or(b.err, fmt.Errorf("%s: %w", filepath.Join(dir, name), err))
			return
		}
		k.FixKustomization()
		if len(k.HelmCharts) > 0 {
			b.need(helmFlag, "%s uses a Helm chart", dir)
		}
		for _, entry := range slices.Concat(k.Resources, k.Components, k.Generators, k.Transformers, k.Validators) {
			b.checkEntry(dir, real, entry)
		}
		for _, path := range outsidePathPattern.FindAllSubmatch(data, -1) {
			if file := real.Join(string(path[1])); b.Exists(file) && !b.IsDir(file) {
				b.addFlag(outsideFlag)
			}
		}
	}
}

// checkEntry examines an entry that can name a directory. real is dir without
// symbolic links.
func (b *build) checkEntry(dir string, real filesys.ConfirmedDir, entry string) {
	path := real.Join(entry)
	isInline := strings.ContainsAny(entry, "\n{")
	switch {
	// Origin has the parser that decides whether kustomize clones an entry.
	case !isInline && !b.Exists(path) && hostPattern.MatchString(entry), new(resource.Origin).Append(entry).Repo != "":
		b.need("", "%s refers to %s, which is not available locally", dir, entry)
	case b.IsDir(path):
		b.check(path)
	case !isInline && !filepath.IsAbs(entry) && !b.Exists(path):
		b.err = cmp.Or(b.err, fmt.Errorf("%s refers to %s, which does not exist", dir, entry))
	}
}

// These patterns only improve the advice in errors. hostPattern matches an entry
// that names a host, and outsidePathPattern a path that leaves the directory.
var (
	hostPattern        = regexp.MustCompile(`://|^[\w-]+@|^git::|^\w[\w-]*(\.[\w-]+)+[:/]`)
	outsidePathPattern = regexp.MustCompile(`(?m)^[^#\n]*?(\.\./[^\s"',\]}]+)`)
)
