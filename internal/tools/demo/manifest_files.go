package demo

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// readManifests reads the user's manifests from o.ManifestPaths and adds the
// built-in default manifests that they need. It also returns notes to print for
// the user.
func readManifests(o Options) (files []manifests.File, notes []string, err error) {
	paths, dir := o.ManifestPaths, "default"
	if o.GenerateTraffic {
		dir = "shop"
	}
	defaults, err := embeddedFiles(dir)
	if err != nil || len(paths) == 0 {
		return defaults, nil, err
	}
	userFiles, err := readManifestPaths(paths, o.Stdin)
	if err != nil {
		return nil, nil, err
	}
	for i := range userFiles {
		userFiles[i].Namespace = o.Namespace
	}
	if userFiles, notes, err = skipUnrelatedManifestDirs(userFiles, defaults); err != nil {
		return nil, nil, err
	}
	files, generated := manifests.AddDefaultManifests(userFiles, defaults, o.waypoint)
	for _, m := range generated {
		notes = append(notes, "generated because your manifests refer to it: "+m)
	}
	return files, notes, nil
}

// skipUnrelatedManifestDirs tries to recover when the user's manifest directory
// has errors or duplicate objects. Subdirectories often cause those, for
// example by holding older versions of the same objects. The function removes
// the files of the subdirectories that are safe to ignore. It returns the
// remaining files, and notes for the user about the ignored subdirectories.
func skipUnrelatedManifestDirs(userFiles, defaults []manifests.File) ([]manifests.File, []string, error) {
	if !slices.ContainsFunc(userFiles, func(f manifests.File) bool { return f.Subdir == "" }) ||
		!slices.ContainsFunc(userFiles, func(f manifests.File) bool { return f.Subdir != "" }) {
		return userFiles, nil, nil
	}
	load := func(userFiles []manifests.File) (*manifests.Mesh, error) {
		files, _ := manifests.AddDefaultManifests(userFiles, defaults, manifests.Waypoint{})
		return manifests.Load(files)
	}
	mesh, loadErr := load(userFiles)
	cause := loadErr
	if cause == nil {
		if mesh.FirstDuplicate == "" {
			return userFiles, nil, nil
		}
		cause = fmt.Errorf("%s is defined more than once", mesh.FirstDuplicate)
	}
	// An error can hide others, so dropping only the subdirectories that are
	// known to be faulty may not be enough.
	faulty := manifests.SubdirectoriesWithErrors(userFiles, loadErr)
	for _, all := range []bool{false, true} {
		kept, dropped, err := manifests.DropSubdirectories(userFiles,
			func(name string) bool { return all || faulty[name] })
		if err != nil {
			return nil, nil, errors.Join(loadErr, err)
		}
		if _, err := load(kept); err == nil && len(dropped) > 0 {
			return kept, []string{fmt.Sprintf("ignoring subdirectories (%s) because including them causes an error:\n%v",
				strings.Join(dropped, ", "), cause)}, nil
		}
	}
	return userFiles, nil, loadErr
}

// readManifestPaths returns all manifests in paths. A file that several paths
// cover is read once.
func readManifestPaths(paths []string, stdin []byte) (all []manifests.File, err error) {
	positions := map[string]int{}
	for _, root := range paths {
		if root == "-" {
			data, err := manifest.DecodeText(stdin)
			if err != nil {
				return nil, fmt.Errorf("standard input: %w", err)
			}
			all = append(all, manifests.File{Name: "standard input", Data: data})
			continue
		}
		info, err := os.Stat(root)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%s: no such file or directory; pass a local path, or - for standard input", root)
		} else if err != nil {
			return nil, err
		}
		files, err := manifests.ReadPath(root)
		if err != nil {
			return nil, err
		}
		for _, f := range files {
			name := root
			if info.IsDir() {
				name = filepath.Join(root, f.Name)
			}
			if first, _, ok := strings.Cut(f.Name, string(filepath.Separator)); ok {
				f.Subdir = filepath.Join(root, first)
			}
			absolute, err := filepath.Abs(name)
			if err != nil {
				return nil, err
			}
			if at, ok := positions[absolute]; ok {
				if f.Subdir == "" {
					all[at].Subdir = "" // the user named it, so it is never dropped
				}
				continue
			}
			positions[absolute] = len(all)
			if len(paths) > 1 {
				// Files in different directories can have the same name.
				f.Name = name
			}
			all = append(all, f)
		}
	}
	return all, nil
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

// WriteDefaultManifests writes the embedded default manifests to dir as a
// starting point for the user. It returns an error instead of overwriting an
// existing file.
func WriteDefaultManifests(dir string) error {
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
