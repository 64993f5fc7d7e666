package main

import (
	"bytes"
	"crypto/sha256"
	"debug/elf"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

type imageOptions struct {
	binariesPerArch  [][]byte
	caBundle         []byte // in PEM format; may be nil
	imageReference   string // repository:tag
	requiredPlatform string // required os/arch; if empty, any
	creationTime     time.Time
}

// buildImage returns the image and its tarball. For several binaries it creates
// an image index, from which a runtime selects the image for its machine.
func buildImage(o imageOptions) (remote.Taggable, []byte, error) {
	repository, version, err := splitImageReference(o.imageReference)
	if err != nil {
		return nil, nil, err
	}
	var images []mutate.IndexAddendum
	var docker tarball.Manifest
	for _, binary := range o.binariesPerArch {
		arch, err := checkStaticBinary(binary, o.requiredPlatform)
		if err != nil {
			return nil, nil, err
		}
		if slices.ContainsFunc(images, func(a mutate.IndexAddendum) bool { return a.Platform.Architecture == arch }) {
			return nil, nil, fmt.Errorf("-binary: two binaries were given for linux/%s", arch)
		}
		image, err := newImage(binary, arch, version, o)
		if err != nil {
			return nil, nil, err
		}
		manifest, err := image.Manifest()
		if err != nil {
			return nil, nil, err
		}
		tags := []string{o.imageReference}
		if len(o.binariesPerArch) > 1 {
			// Docker gives a shared tag to the last image, so each also gets
			// its own.
			tags = append(tags, o.imageReference+"-"+arch)
		}
		images = append(images, mutate.IndexAddendum{
			Add:        image,
			Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}},
		})
		docker = append(docker, tarball.Descriptor{
			Config:   blobPath(manifest.Config.Digest.String()),
			RepoTags: tags,
			Layers:   []string{blobPath(manifest.Layers[0].Digest.String())},
		})
	}
	indexEntry := images[0]
	if len(images) > 1 {
		// Import tools expect a single entry and select the platform within it.
		indexEntry = mutate.IndexAddendum{Add: mutate.AppendManifests(empty.Index, images...)}
	}
	indexEntry.Annotations = imageNameAnnotations(repository, version)
	archive, err := ociLayoutTarball(indexEntry, docker, o.creationTime)
	return indexEntry.Add.(remote.Taggable), archive, err
}

// newImage returns the single-layer image that contains binary.
func newImage(binary []byte, arch, version string, o imageOptions) (v1.Image, error) {
	layer, err := buildLayer(binary, o)
	if err != nil {
		return nil, err
	}
	created := v1.Time{Time: o.creationTime.UTC()}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	base, err = mutate.ConfigFile(base, &v1.ConfigFile{
		Created:      created,
		Architecture: arch,
		OS:           "linux",
		RootFS:       v1.RootFS{Type: "layers"},
		Config: v1.Config{
			// This is Istio's proxy user. The pod sets it too, and OpenShift
			// may override it.
			User: "1337:1337",
			Env: []string{
				"PATH=/usr/local/bin:/usr/bin:/bin", // for "kubectl exec -- pilot-agent request"
				// The node metadata ISTIO_PROXY_SHA identifies the exact
				// binary.
				"ISTIO_META_ISTIO_PROXY_SHA=gowaypoint:" + sha256Hex(binary),
			},
			Entrypoint: []string{"/usr/local/bin/pilot-agent"},
			WorkingDir: "/", // the agent's paths are relative to it
			Labels: map[string]string{
				"org.opencontainers.image.title": "gowaypoint", "org.opencontainers.image.version": version,
				"org.opencontainers.image.source":   "https://github.com/gowaypoint/gowaypoint",
				"org.opencontainers.image.licenses": "Apache-2.0",
			},
		},
	})
	if err != nil {
		return nil, err
	}
	return mutate.Append(base, mutate.Addendum{
		Layer:   layer,
		History: v1.History{Created: created, CreatedBy: "gowaypoint charts/image"},
	})
}

// imageNameAnnotations returns the annotations from which import tools read an
// image's name.
func imageNameAnnotations(repository, version string) map[string]string {
	return map[string]string{
		// Skopeo.
		"org.opencontainers.image.ref.name": version,
		// Ctr, kind, podman.
		"io.containerd.image.name": qualifyRepository(repository) + ":" + version,
	}
}

// ociLayoutTarball returns a reproducible tarball of an OCI image layout that
// contains one image or image index, given by indexEntry. If the Docker
// manifest is not nil, the tarball is also a Docker archive.
func ociLayoutTarball(indexEntry mutate.IndexAddendum, docker tarball.Manifest, created time.Time) ([]byte, error) {
	dir, err := os.MkdirTemp("", "image")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if _, err := layout.Write(dir, mutate.AppendManifests(empty.Index, indexEntry)); err != nil {
		return nil, err
	}
	var files []tarEntry
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		files = append(files, tarEntry{path: name, mode: 0o644, data: data})
		return err
	})
	if err != nil {
		return nil, err
	}
	if docker != nil {
		data, err := json.Marshal(docker)
		if err != nil {
			return nil, err
		}
		files = append(files, tarEntry{path: "manifest.json", mode: 0o644, data: data})
	}
	var out bytes.Buffer
	err = writeTar(&out, files, created)
	return out.Bytes(), err
}

func sha256Hex(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

func blobPath(digest string) string { return "blobs/" + strings.Replace(digest, ":", "/", 1) }

// imageRefPattern matches the subset of the image reference grammar that this
// command supports: [host[:port]/]path[/path...]:tag.
var imageRefPattern = regexp.MustCompile(
	`^([a-zA-Z0-9.-]+(?::[0-9]+)?/)?[a-z0-9]+(?:[._-]+[a-z0-9]+)*(?:/[a-z0-9]+(?:[._-]+[a-z0-9]+)*)*:[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}$`)

// splitImageReference splits an image reference into its repository and
// version. It rejects a name without a slash, because istiod ignores such a
// name in the annotation sidecar.istio.io/proxyImage and silently runs Envoy.
func splitImageReference(tag string) (repository, version string, err error) {
	if !imageRefPattern.MatchString(tag) {
		return "", "", fmt.Errorf("invalid -tag %q: expected repository:tag, such as registry.example/gowaypoint/waypoint:0.1.0",
			tag)
	}
	i := strings.LastIndex(tag, ":")
	if !strings.Contains(tag[:i], "/") {
		return "", "", fmt.Errorf("-tag %q must contain a slash, or istiod ignores it in sidecar.istio.io/proxyImage; add a registry or organization", tag)
	}
	return tag[:i], tag[i+1:], nil
}

// qualifyRepository prefixes repository with docker.io if it names no registry,
// as containerd requires.
func qualifyRepository(repository string) string {
	host, _, _ := strings.Cut(repository, "/")
	if host == "localhost" || strings.ContainsAny(host, ".:") {
		return repository
	}
	return "docker.io/" + repository
}

// platformByELFMachine maps ELF machine types to the supported platforms.
var platformByELFMachine = map[elf.Machine]string{elf.EM_X86_64: "linux/amd64", elf.EM_AARCH64: "linux/arm64"}

// checkStaticBinary verifies that binary can run in the image, which has no
// dynamic loader and no libc, and returns its architecture. If platform is not
// empty, the binary must be built for it.
func checkStaticBinary(binary []byte, platform string) (string, error) {
	f, err := elf.NewFile(bytes.NewReader(binary))
	if err != nil {
		return "", fmt.Errorf("-binary: not a Linux binary: %w", err)
	}
	actual, ok := platformByELFMachine[f.Machine]
	if !ok {
		return "", fmt.Errorf("-binary is built for %s: must be linux/amd64 or linux/arm64", f.Machine)
	}
	if platform != "" && platform != actual {
		return "", fmt.Errorf("-binary is built for %s, but -platform is %s: rebuild it with the matching GOOS and GOARCH", actual, platform)
	}
	for _, p := range f.Progs {
		if p.Type == elf.PT_INTERP {
			return "", errors.New("-binary is dynamically linked and would not start in the image: rebuild it with CGO_ENABLED=0")
		}
	}
	return strings.TrimPrefix(actual, "linux/"), nil
}
