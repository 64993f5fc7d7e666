package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"debug/buildinfo"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
)

// A bundledFile is a file that is shipped with the binary.
type bundledFile struct {
	archivePath string
	installPath string // path in a Debian package; may be empty
	data        []byte
}

// collectDocuments returns the README, man pages, shell completions and license
// texts that are shipped with the binary.
func (r *releaseBuilder) collectDocuments(ctx context.Context) ([]bundledFile, error) {
	var all []bundledFile
	for _, name := range []string{"LICENSE", "README.md"} {
		data, err := os.ReadFile(filepath.Join(r.checkoutDir, name))
		if err != nil {
			return nil, err
		}
		all = append(all, bundledFile{archivePath: name, data: absolutizeLinks(data, r.version)})
	}
	// Build a binary for this machine to generate the man pages and
	// completions.
	host, pages := filepath.Join(r.workDir, "waypoint"), filepath.Join(r.workDir, "man")
	_, err := r.runCommand(ctx, nil, "go", "build", "-trimpath", "-tags", "grpcnotrace,man", "-ldflags",
		"-s -w -X github.com/gowaypoint/gowaypoint/extend/program.version="+r.version, "-o", host,
		"./cmd/waypoint")
	if err != nil {
		return nil, err
	}
	if _, err := r.runCommand(ctx, nil, host, "man", pages); err != nil {
		return nil, err
	}
	files, err := os.ReadDir(pages)
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		page, err := os.ReadFile(filepath.Join(pages, f.Name()))
		if err != nil {
			return nil, err
		}
		packed, err := r.gzipBytes(page, gzip.BestCompression) // as Debian requires
		if err != nil {
			return nil, err
		}
		all = append(all, bundledFile{"man/" + f.Name(), "", page},
			bundledFile{"", "/usr/share/man/man1/" + f.Name() + ".gz", packed})
	}
	for _, c := range []struct{ shell, archive, system string }{
		{"bash", "waypoint.bash", "/usr/share/bash-completion/completions/waypoint"},
		{"zsh", "_waypoint", "/usr/share/zsh/vendor-completions/_waypoint"},
		{"fish", "waypoint.fish", "/usr/share/fish/vendor_completions.d/waypoint.fish"},
		{"powershell", "waypoint.ps1", ""},
	} {
		script, err := r.runCommand(ctx, nil, host, "completion", c.shell)
		if err != nil {
			return nil, err
		}
		all = append(all, bundledFile{"completions/" + c.archive, c.system, []byte(script)})
	}
	licenses, err := r.thirdPartyLicenses(ctx)
	if err != nil {
		return nil, err
	}
	return append(all, bundledFile{
		"THIRD-PARTY-LICENSES", "/usr/share/doc/gowaypoint/copyright", append(slices.Clone(all[0].data), licenses...),
	}), nil
}

// relativeLinkPattern matches a Markdown link to another file in the checkout.
var relativeLinkPattern = regexp.MustCompile(`\]\(([^):#]+)((?:#[^)]*)?)\)`)

// relativeImagePattern matches a Markdown image whose file is in the checkout.
var relativeImagePattern = regexp.MustCompile(`(!\[[^\]]*\])\(([^):#]+)\)`)

// absolutizeLinks rewrites a page's relative links to point to the release's
// tag on GitHub, because an archive does not contain the other files. Images
// need the raw file rather than GitHub's page for it.
func absolutizeLinks(page []byte, version string) []byte {
	page = relativeImagePattern.ReplaceAll(page,
		[]byte("$1(https://github.com/gowaypoint/gowaypoint/raw/v"+version+"/$2)"))
	return relativeLinkPattern.ReplaceAll(page,
		[]byte("](https://github.com/gowaypoint/gowaypoint/blob/v"+version+"/$1$2)"))
}

// linkedModules returns the modules that are linked into any of the binaries,
// sorted by path.
func (r *releaseBuilder) linkedModules() ([]*debug.Module, error) {
	all := map[string]*debug.Module{}
	for _, t := range r.targets {
		info, err := buildinfo.ReadFile(r.binaryPath(t))
		if err != nil {
			return nil, err
		}
		for _, m := range info.Deps {
			if m.Replace != nil {
				return nil, fmt.Errorf("module %s is replaced in go.mod; a release must use the published modules",
					m.Path)
			}
			all[m.Path] = m
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *debug.Module) int { return cmp.Compare(a.Path, b.Path) }), nil
}

// licenseFilePattern matches the names of the license and notice files that
// must be distributed with a binary.
var licenseFilePattern = regexp.MustCompile(`(?i)^(licen[sc]e|copying|notice)`)

// licenseFiles returns the license and notice files of each of the modules,
// keyed by module path.
func (r *releaseBuilder) licenseFiles(ctx context.Context, modules []*debug.Module) (map[string][]bundledFile, error) {
	args := []string{"go", "mod", "download", "-json"}
	for _, m := range modules {
		args = append(args, m.Path+"@"+m.Version)
	}
	list, err := r.runCommand(ctx, nil, args...)
	if err != nil {
		return nil, err
	}
	dirs := map[string]string{}
	for d := json.NewDecoder(strings.NewReader(list)); ; {
		var m struct{ Path, Dir string }
		if err := d.Decode(&m); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		dirs[m.Path] = m.Dir
	}
	out := map[string][]bundledFile{}
	for _, m := range modules {
		names, err := os.ReadDir(dirs[m.Path])
		if err != nil {
			return nil, err
		}
		found := slices.DeleteFunc(names, func(f os.DirEntry) bool {
			return f.IsDir() || !licenseFilePattern.MatchString(f.Name())
		})
		if len(found) == 0 {
			return nil, fmt.Errorf("module %s has no license file", m.Path)
		}
		for _, f := range found {
			text, err := os.ReadFile(filepath.Join(dirs[m.Path], f.Name()))
			if err != nil {
				return nil, err
			}
			out[m.Path] = append(out[m.Path], bundledFile{archivePath: f.Name(), data: text})
		}
	}
	return out, nil
}

// thirdPartyLicenses returns the concatenated license texts of all linked
// modules, which those licenses require to be distributed.
func (r *releaseBuilder) thirdPartyLicenses(ctx context.Context) ([]byte, error) {
	modules, err := r.linkedModules()
	if err != nil {
		return nil, err
	}
	filesByModule, err := r.licenseFiles(ctx, modules)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	for _, m := range modules {
		for _, f := range filesByModule[m.Path] {
			fmt.Fprintf(&out, "\n%s\n%s %s: %s\n\n%s", strings.Repeat("=", 80), m.Path, m.Version,
				f.archivePath, f.data)
		}
	}
	return out.Bytes(), nil
}
