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

// packages makes a .deb for each architecture.
func (r *release) packages(about []document) error {
	// nfpm takes files from the disk.
	folder := filepath.Join(r.work, "package")
	var contents files.Contents
	for i, d := range about {
		if d.system == "" {
			continue
		}
		source := filepath.Join(folder, strconv.Itoa(i))
		if err := errors.Join(os.MkdirAll(folder, 0o700), os.WriteFile(source, d.data, 0o600)); err != nil {
			return err
		}
		contents = append(contents, r.content(source, d.system, 0o644))
	}
	for _, arch := range architectures(r.targets) {
		info := nfpm.WithDefaults(&nfpm.Info{
			Name: "gowaypoint", Arch: arch, Platform: "linux", Version: r.version, Section: "net", Priority: "optional", MTime: r.date,
			Maintainer: "The gowaypoint project", Homepage: "https://github.com/gowaypoint/gowaypoint", License: "Apache-2.0",
			Description: "Waypoint proxy and authorization policy tools for Istio ambient mode\n" +
				"Run a local mesh with \"waypoint demo\", test AuthorizationPolicies with\n" +
				"\"waypoint authz\", and check whether an Envoy waypoint can be migrated with\n" +
				"\"waypoint preflight\".",
			Overridables: nfpm.Overridables{Contents: append(files.Contents{r.content(r.binary(target{"linux", arch}), "/usr/bin/waypoint", 0o755)}, contents...)},
		})
		var out bytes.Buffer
		if err := deb.Default.Package(info, &out); err != nil {
			return err
		}
		if err := write(r.file(arch+".deb"), out.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

func (r *release) content(source, destination string, mode os.FileMode) *files.Content {
	return &files.Content{Source: source, Destination: destination, FileInfo: &files.ContentFileInfo{Owner: "root", Group: "root", Mode: mode, MTime: r.date}}
}
