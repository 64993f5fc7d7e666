package policyfile

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// Bounds of what is read, so that a wrong path ends with an error and not with the program's memory. Twenty thousand policies have some 10 MB.
const (
	maxBytes = 256 << 20
	maxDepth = 32 // of folders
)

// files are what was found under the paths at one time.
type files struct {
	sources []manifest.Source
	sum     [sha256.Size]byte // of names and contents, and of err
	err     error             // what could not be read
}

// read reads all files, which are decided about as they are then.
func (o *Options) read(paths []string) files {
	r := fileReader{system: o.FS, seen: map[string]bool{}}
	if len(paths) == 0 {
		r.errs = append(r.errs, errors.New("no input: specify at least one file or directory"))
	}
	for _, p := range paths {
		r.path(p)
	}
	out := files{sources: r.sources, err: errors.Join(r.errs...)}
	h := sha256.New()
	for _, s := range r.sources {
		fmt.Fprintf(h, "%q %d\n", s.Name, len(s.Data))
		h.Write(s.Data)
	}
	if out.err != nil {
		fmt.Fprintf(h, "%v", out.err)
	}
	h.Sum(out.sum[:0])
	return out
}

type fileReader struct {
	system  fs.FS           // nil: the files of this machine
	seen    map[string]bool // folders, by their real path: symbolic links may go round in circles
	sources []manifest.Source
	bytes   int64
	errs    []error
}

func (r *fileReader) path(name string) {
	info, err := r.stat(name)
	switch {
	case err != nil:
		r.errs = append(r.errs, err)
	case !info.IsDir():
		r.file(name, info, false)
	default:
		found := len(r.sources)
		if r.folder(name, 0); len(r.sources) == found && len(r.errs) == 0 {
			r.errs = append(r.errs, fmt.Errorf("%s: no manifests found (*.yaml, *.yml, *.json)", name))
		}
	}
}

func (r *fileReader) folder(name string, depth int) {
	if depth > maxDepth {
		r.errs = append(r.errs, fmt.Errorf("%s: directories are nested more than %d levels deep", name, maxDepth))
		return
	}
	if r.system == nil {
		real, err := filepath.EvalSymlinks(name)
		if err != nil {
			r.errs = append(r.errs, err)
			return
		}
		if r.seen[real] {
			return
		}
		r.seen[real] = true
	}
	entries, err := r.readDir(name)
	if err != nil {
		r.errs = append(r.errs, err)
		return
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") || len(r.errs) > 0 { // a ConfigMap's ..data is what the other files lead to
			continue
		}
		file := r.join(name, e.Name())
		info, err := r.stat(file) // of what a link leads to
		switch {
		case err != nil:
			r.errs = append(r.errs, err)
		case info.IsDir():
			r.folder(file, depth+1)
		case isManifest(e.Name()):
			r.file(file, info, true)
		}
	}
}

func isManifest(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, path.Ext(name)) && name != "kustomization.yaml" && name != "kustomization.yml"
}

func (r *fileReader) file(name string, info fs.FileInfo, inFolder bool) {
	if !info.Mode().IsRegular() {
		r.errs = append(r.errs, fmt.Errorf("%s: not a regular file or directory", name))
		return
	}
	data, err := r.readFile(name, maxBytes-r.bytes+1)
	if r.bytes += int64(len(data)); err == nil && r.bytes > maxBytes {
		err = fmt.Errorf("%s: the total size of the files exceeds %d MiB", name, maxBytes>>20)
	}
	if err != nil {
		r.errs = append(r.errs, err)
		return
	}
	r.sources = append(r.sources, manifest.Source{Name: name, Data: data, InFolder: inFolder})
}

func (r *fileReader) readFile(name string, limit int64) ([]byte, error) {
	f, err := r.open(name)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(f, limit))
	return data, errors.Join(err, f.Close())
}

func (r *fileReader) open(name string) (fs.File, error) {
	if r.system != nil {
		return r.system.Open(name)
	}
	return os.Open(name)
}

func (r *fileReader) stat(name string) (fs.FileInfo, error) {
	if r.system != nil {
		return fs.Stat(r.system, name)
	}
	return os.Stat(name)
}

func (r *fileReader) readDir(name string) ([]fs.DirEntry, error) {
	if r.system != nil {
		return fs.ReadDir(r.system, name)
	}
	return os.ReadDir(name)
}

func (r *fileReader) join(folder, name string) string {
	if r.system != nil {
		return path.Join(folder, name)
	}
	return filepath.Join(folder, name)
}
