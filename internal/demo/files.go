package demo

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
)

// readManifests reads the manifests in o.Paths and completes them with the
// embedded ones. The notes are for the user.
func readManifests(o Options) (files []manifests.File, notes []string, err error) {
	paths, dir := o.Paths, "default"
	if o.Traffic {
		dir = "shop"
	}
	defaults, err := embeddedFiles(dir)
	if err != nil || len(paths) == 0 {
		return defaults, nil, err
	}
	own, top, err := readPaths(paths)
	if err != nil {
		return nil, nil, err
	}
	files, generated := manifests.Complete(own, defaults)
	if len(top) > 0 && len(top) < len(own) {
		// A subdirectory may hold files that are not meant for the demo, such
		// as older versions of the same objects.
		mesh, err := manifests.Load(files)
		if err == nil && mesh.Redefined != "" {
			err = fmt.Errorf("%s is defined more than once", mesh.Redefined)
		}
		if err != nil {
			topOnly, generatedTopOnly := manifests.Complete(top, defaults)
			if _, other := manifests.Load(topOnly); other == nil {
				files, generated = topOnly, generatedTopOnly
				notes = append(notes,
					fmt.Sprintf("ignoring subdirectories because including them causes an error:\n%v", err))
			}
		}
	}
	for _, m := range generated {
		notes = append(notes, "generated because your manifests refer to it: "+m)
	}
	return files, notes, nil
}

// readPaths returns all manifests in paths, and separately those that are not
// in a subdirectory. A file that several paths cover is read once.
func readPaths(paths []string) (all, top []manifests.File, err error) {
	seen := map[string]bool{}
	for _, root := range paths {
		files, err := manifests.ReadPath(root)
		if err != nil {
			return nil, nil, err
		}
		info, err := os.Stat(root)
		if err != nil {
			return nil, nil, err
		}
		for _, f := range files {
			inTop, name := filepath.Base(f.Name) == f.Name, root
			if info.IsDir() {
				name = filepath.Join(root, f.Name)
			}
			absolute, err := filepath.Abs(name)
			if err != nil {
				return nil, nil, err
			}
			if seen[absolute] {
				continue
			}
			seen[absolute] = true
			if len(paths) > 1 {
				// Files in different directories can have the same name.
				f.Name = name
			}
			if all = append(all, f); inTop {
				top = append(top, f)
			}
		}
	}
	return all, top, nil
}

func embeddedFiles(dir string) ([]manifests.File, error) {
	entries, err := fs.ReadDir(embeddedManifests, dir)
	if err != nil {
		return nil, err
	}
	var out []manifests.File
	for _, e := range entries {
		b, err := embeddedManifests.ReadFile(path.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		out = append(out, manifests.File{Name: e.Name(), Data: b})
	}
	return out, nil
}

// Init writes the embedded default manifests to dir as a starting point for the
// user. It returns an error instead of overwriting an existing file.
func Init(dir string) error {
	files, err := embeddedFiles("default")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	for _, f := range files {
		name := filepath.Join(dir, f.Name)
		if _, err := os.Lstat(name); err == nil {
			return fmt.Errorf("%s already exists", name)
		}
		err = errors.Join(err, os.WriteFile(name, f.Data, 0o600))
	}
	return err
}
