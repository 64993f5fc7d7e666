package main

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// A tarEntry is a directory (path ends in "/"), a hard link (linkTarget is set)
// or a regular file.
type tarEntry struct {
	path       string
	mode       int64
	uid, gid   int
	data       []byte
	linkTarget string
}

const (
	proxyUID       = 1337
	pilotAgentPath = "usr/local/bin/pilot-agent"
)

// buildLayer returns the image layer that contains binary and the files it
// needs.
func buildLayer(binary []byte, o imageOptions) (v1.Layer, error) {
	files := []tarEntry{
		{path: pilotAgentPath, mode: 0o755, data: binary},
		{path: "usr/local/bin/waypoint", mode: 0o755, linkTarget: pilotAgentPath},
		// These files name the user and group IDs, for tools that display them.
		{
			path: "etc/passwd",
			mode: 0o644,
			data: []byte("root:x:0:0:root:/:/sbin/nologin\nistio-proxy:x:1337:1337:istio-proxy:/:/sbin/nologin\n"),
		},
		{path: "etc/group", mode: 0o644, data: []byte("root:x:0:\nistio-proxy:x:1337:\n")},
		// These are the pod's mount points. Some runtimes cannot create them on
		// a read-only root file system. Writable directories belong to the
		// proxy user and to group 0, which includes any user that OpenShift
		// assigns.
		{path: "etc/istio/config/", mode: 0o755},
		{path: "etc/istio/pod/", mode: 0o755},
		{path: "etc/istio/proxy/", mode: 0o775, uid: proxyUID},
		{path: "var/lib/istio/data/", mode: 0o775, uid: proxyUID},
		{path: "var/run/secrets/istio/", mode: 0o755},
		{path: "var/run/secrets/tokens/", mode: 0o755},
		{path: "var/run/secrets/credential-uds/", mode: 0o755},
		{path: "var/run/secrets/workload-spiffe-credentials/", mode: 0o755},
		{path: "var/run/secrets/workload-spiffe-uds/", mode: 0o775, uid: proxyUID},
		{path: "tmp/", mode: 0o1777},
	}
	if o.caBundle != nil {
		files = append(files, tarEntry{path: strings.TrimPrefix(systemCAPath, "/"), mode: 0o644, data: o.caBundle})
	}
	var plain bytes.Buffer
	if err := writeTar(&plain, files, o.creationTime); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(plain.Bytes())), nil }
	// Level 9 takes six times as long, and saves only 0.4%.
	const gzipLevel = 8
	return tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer),
		tarball.WithCompressionLevel(gzipLevel), tarball.WithCompressedCaching)
}

// writeTar writes files to w as a tar archive, sorted by path and with parent
// directories added. It returns an error if a hard link sorts before its
// target, because readers create links in archive order.
func writeTar(w io.Writer, files []tarEntry, modified time.Time) error {
	all := map[string]tarEntry{}
	for _, f := range files {
		if _, ok := all[f.path]; ok {
			return fmt.Errorf("duplicate file %s", f.path)
		}
		all[f.path] = f
	}
	for _, f := range files {
		for dir := path.Dir(strings.TrimSuffix(f.path, "/")); dir != "."; dir = path.Dir(dir) {
			if _, ok := all[dir+"/"]; !ok {
				all[dir+"/"] = tarEntry{path: dir + "/", mode: 0o755}
			}
		}
	}
	sorted := make([]tarEntry, 0, len(all))
	for _, f := range all {
		sorted = append(sorted, f)
	}
	slices.SortFunc(sorted, func(a, b tarEntry) int { return strings.Compare(a.path, b.path) })

	out := tar.NewWriter(w)
	for _, f := range sorted {
		h := &tar.Header{
			Name:     f.path,
			Mode:     f.mode,
			Uid:      f.uid,
			Gid:      f.gid,
			Size:     int64(len(f.data)),
			ModTime:  modified,
			Typeflag: tar.TypeReg,
			Format:   tar.FormatUSTAR,
		}
		switch {
		case strings.HasSuffix(f.path, "/"):
			h.Typeflag = tar.TypeDir
		case f.linkTarget != "":
			if f.linkTarget >= f.path {
				return fmt.Errorf("link %s must sort after its target %s", f.path, f.linkTarget)
			}
			h.Typeflag = tar.TypeLink
			h.Linkname = f.linkTarget
		}
		if err := out.WriteHeader(h); err != nil {
			return fmt.Errorf("%s: %w", f.path, err)
		}
		if _, err := out.Write(f.data); err != nil {
			return fmt.Errorf("%s: %w", f.path, err)
		}
	}
	return out.Close()
}
