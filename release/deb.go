package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
)

// writeDebPackages writes a Debian package for each Linux architecture.
func (r *releaseBuilder) writeDebPackages(docs []bundledFile) error {
	// nfpm reads package contents from disk.
	dir := filepath.Join(r.workDir, "package")
	var contents files.Contents
	for i, d := range docs {
		if d.installPath == "" {
			continue
		}
		source := filepath.Join(dir, strconv.Itoa(i))
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(source, d.data, 0o600)); err != nil {
			return err
		}
		contents = append(contents, r.packageFile(source, d.installPath, 0o644))
	}
	for _, arch := range linuxArchitectures(r.targets) {
		info := nfpm.WithDefaults(&nfpm.Info{
			Name:       "gowaypoint",
			Arch:       arch,
			Platform:   "linux",
			Version:    r.version,
			Section:    "net",
			Priority:   "optional",
			MTime:      r.date,
			Maintainer: "The gowaypoint project",
			Homepage:   "https://github.com/gowaypoint/gowaypoint",
			License:    "Apache-2.0",
			Description: "Waypoint proxy and authorization policy tools for Istio ambient mode\n" +
				"Run a local mesh with \"waypoint demo\", test AuthorizationPolicies with\n" +
				"\"waypoint authz\", and check whether an Envoy waypoint can be migrated with\n" +
				"\"waypoint preflight\".",
			Overridables: nfpm.Overridables{
				Contents: append(files.Contents{
					r.packageFile(r.binaryPath(targetPlatform{"linux", arch}), "/usr/bin/waypoint", 0o755),
				}, contents...),
			},
		})
		var out bytes.Buffer
		if err := deb.Default.Package(info, &out); err != nil {
			return err
		}
		if err := writeArtifact(r.artifactPath(arch+".deb"), out.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

func (r *releaseBuilder) packageFile(source, destination string, mode os.FileMode) *files.Content {
	return &files.Content{
		Source:      source,
		Destination: destination,
		FileInfo:    &files.ContentFileInfo{Owner: "root", Group: "root", Mode: mode, MTime: r.date},
	}
}
