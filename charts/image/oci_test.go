package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"debug/elf"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// writeELFStub writes a Linux executable that consists only of ELF headers,
// which are all that the command inspects, and returns its path. For a static
// binary, segment is PT_LOAD.
func writeELFStub(t *testing.T, machine elf.Machine, segment elf.ProgType) string {
	t.Helper()
	head := elf.Header64{
		Ident: [elf.EI_NIDENT]byte{
			0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT),
		},
		Type:      uint16(elf.ET_EXEC),
		Machine:   uint16(machine),
		Version:   uint32(elf.EV_CURRENT),
		Ehsize:    uint16(binary.Size(elf.Header64{})),
		Phoff:     uint64(binary.Size(elf.Header64{})),
		Phentsize: uint16(binary.Size(elf.Prog64{})),
		Phnum:     1,
	}
	var b bytes.Buffer
	err := errors.Join(binary.Write(&b, binary.LittleEndian, head),
		binary.Write(&b, binary.LittleEndian, elf.Prog64{Type: uint32(segment)}))
	testutil.NoError(t, err)
	out := filepath.Join(t.TempDir(), "program")
	testutil.NoError(t, os.WriteFile(out, b.Bytes(), 0o600))
	return out
}

type tarFile struct {
	header *tar.Header
	data   []byte
}

func readTarArchive(t *testing.T, raw []byte) (files map[string]tarFile, names []string) {
	t.Helper()
	files = map[string]tarFile{}
	r := tar.NewReader(bytes.NewReader(raw))
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files, names
		}
		testutil.NoError(t, err)
		data, err := io.ReadAll(r)
		testutil.NoError(t, err)
		if _, ok := files[h.Name]; ok {
			t.Errorf("the archive has two entries for %s", h.Name)
		}
		if h.Typeflag == tar.TypeLink {
			if _, ok := files[h.Linkname]; !ok {
				t.Errorf("%s links to %s, want the target earlier in the archive", h.Name, h.Linkname)
			}
		}
		files[h.Name] = tarFile{h, data}
		names = append(names, h.Name)
	}
}

// resolveBlob returns the blob that d refers to, after verifying its media
// type, size and digest.
func resolveBlob(t *testing.T, files map[string]tarFile, d ociDescriptor, mediaType string) []byte {
	t.Helper()
	f, ok := files[blobPath(d.Digest)]
	if !ok {
		t.Fatalf("blob %s is missing from the image", d.Digest)
	}
	if d.MediaType != mediaType {
		t.Fatalf("descriptor %s: MediaType = %q, want %q", d.Digest, d.MediaType, mediaType)
	}
	if d.Size != len(f.data) {
		t.Fatalf("descriptor %s: Size = %d, want %d", d.Digest, d.Size, len(f.data))
	}
	if got := "sha256:" + sha256Hex(f.data); got != d.Digest {
		t.Fatalf("digest of the blob = %s, want %s", got, d.Digest)
	}
	return f.data
}

func decodeJSON[T any](t *testing.T, data []byte) T {
	t.Helper()
	var v T
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	if err := d.Decode(&v); err != nil {
		t.Fatalf("parse error: %v; input:\n%s", err, data)
	}
	return v
}

// TestImageContents reads the image back as a runtime would, through both the
// OCI index and the Docker manifest.
func TestImageContents(t *testing.T) {
	for arch, machine := range map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64} {
		t.Run(arch, func(t *testing.T) {
			binary, dir := writeELFStub(t, machine, elf.PT_LOAD), t.TempDir()
			ca := filepath.Join(dir, "ca.pem")
			testutil.WriteFile(t, ca, "certificates")
			args := func(out string) []string {
				return []string{
					"-binary", binary, "-tag", "gowaypoint/waypoint:1.2.3", "-platform", "linux/" + arch, "-ca",
					ca, "-out", out,
				}
			}
			first, second := filepath.Join(dir, "1.tar"), filepath.Join(dir, "2.tar")
			testutil.NoError(t, runImageCommand(args(first), "1700000000"))
			// The input file's timestamps and mode must not affect the image.
			later := time.Now().Add(time.Hour)
			err := errors.Join(os.Chtimes(binary, later, later), os.Chmod(binary, 0o700),
				runImageCommand(args(second), "1700000000"))
			testutil.NoError(t, err)
			raw, again := readFile(t, first), readFile(t, second)
			if !bytes.Equal(raw, again) {
				t.Error("two builds of the image differ, want identical bytes")
			}

			files, names := readTarArchive(t, raw)
			if !slices.IsSorted(names) {
				t.Errorf("archive entries = %v, want them sorted", names)
			}
			got := decodeJSON[map[string]string](t, files["oci-layout"].data)
			if len(got) != 1 || got["imageLayoutVersion"] != "1.0.0" {
				t.Errorf("oci-layout = %s, want only imageLayoutVersion 1.0.0", got)
			}
			ix := decodeJSON[ociIndex](t, files["index.json"].data)
			if ix.SchemaVersion != 2 {
				t.Fatalf("index schema version = %d, want 2", ix.SchemaVersion)
			}
			if ix.MediaType != indexMediaType {
				t.Fatalf("index media type = %q, want %q", ix.MediaType, indexMediaType)
			}
			if len(ix.Manifests) != 1 {
				t.Fatalf("index manifests = %+v, want one", ix.Manifests)
			}
			at := ix.Manifests[0]
			if want := (platform{arch, "linux"}); *at.Platform != want {
				t.Errorf("platform = %+v, want %+v", *at.Platform, want)
			}
			for key, want := range map[string]string{
				"org.opencontainers.image.ref.name": "1.2.3",
				"io.containerd.image.name":          "docker.io/gowaypoint/waypoint:1.2.3",
			} {
				if got := at.Annotations[key]; got != want {
					t.Errorf("annotation %s = %q, want %q", key, got, want)
				}
			}
			m := decodeJSON[ociManifest](t, resolveBlob(t, files, at, manifestMediaType))
			if len(m.Layers) != 1 {
				t.Fatalf("the image has %d layers, want 1", len(m.Layers))
			}
			c := decodeJSON[imageConfig](t, resolveBlob(t, files, m.Config, configMediaType))
			packed := resolveBlob(t, files, m.Layers[0], layerMediaType)
			docker := decodeJSON[[]dockerManifest](t, files["manifest.json"].data)
			if len(docker) != 1 {
				t.Fatalf("manifest.json = %+v, want one entry", docker)
			}
			if want := blobPath(m.Config.Digest); docker[0].Config != want {
				t.Errorf("manifest.json: Config = %q, want %q", docker[0].Config, want)
			}
			if want := []string{blobPath(m.Layers[0].Digest)}; !slices.Equal(docker[0].Layers, want) {
				t.Errorf("manifest.json: Layers = %q, want %q", docker[0].Layers, want)
			}
			if want := []string{"gowaypoint/waypoint:1.2.3"}; !slices.Equal(docker[0].RepoTags, want) {
				t.Errorf("manifest.json: RepoTags = %q, want %q", docker[0].RepoTags, want)
			}

			content := readFile(t, binary)
			checkImageConfig(t, c, arch, content)
			zip, err := gzip.NewReader(bytes.NewReader(packed))
			testutil.NoError(t, err)
			layer, err := io.ReadAll(zip)
			testutil.NoError(t, err)
			want := []string{"sha256:" + sha256Hex(layer)}
			if c.RootFS.Type != "layers" || !slices.Equal(c.RootFS.DiffIDs, want) {
				t.Errorf("rootfs %+v, want diff ids %v", c.RootFS, want)
			}
			checkLayer(t, layer, content)
		})
	}
}

func readFile(t *testing.T, file string) []byte {
	t.Helper()
	raw, err := os.ReadFile(file)
	testutil.NoError(t, err)
	return raw
}

func checkImageConfig(t *testing.T, c imageConfig, arch string, binary []byte) {
	t.Helper()
	if c.OS != "linux" {
		t.Errorf(`OS = %q, want "linux"`, c.OS)
	}
	if c.Architecture != arch {
		t.Errorf("Architecture = %q, want %q", c.Architecture, arch)
	}
	if want := time.Unix(1700000000, 0); !c.Created.Equal(want) {
		t.Errorf("Created = %v, want %v", c.Created, want)
	}
	if len(c.History) != 1 {
		t.Errorf("History = %+v, want one entry", c.History)
	}
	r := c.Config
	if r.User != "1337:1337" {
		t.Errorf(`User = %q, want "1337:1337"`, r.User)
	}
	if r.WorkingDir != "/" {
		t.Errorf(`WorkingDir = %q, want "/"`, r.WorkingDir)
	}
	if want := []string{"/usr/local/bin/pilot-agent"}; !slices.Equal(r.Entrypoint, want) {
		t.Errorf("Entrypoint = %q, want %q", r.Entrypoint, want)
	}
	if !slices.Contains(r.Env, "ISTIO_META_ISTIO_PROXY_SHA=gowaypoint:"+sha256Hex(binary)) ||
		!slices.ContainsFunc(r.Env, func(e string) bool {
			return strings.HasPrefix(e, "PATH=/usr/local/bin:")
		}) {
		t.Errorf("env = %v, want the binary's hash and /usr/local/bin first in PATH", r.Env)
	}
	if r.Labels["org.opencontainers.image.version"] != "1.2.3" {
		t.Errorf("labels = %v, want version 1.2.3", r.Labels)
	}
}

func checkLayer(t *testing.T, layer, binary []byte) {
	t.Helper()
	files, names := readTarArchive(t, layer)
	if !slices.IsSorted(names) {
		t.Errorf("archive entries = %v, want them sorted", names)
	}
	for _, name := range names {
		h := files[name].header
		if want := time.Unix(1700000000, 0); !h.ModTime.Equal(want) {
			t.Errorf("%s: ModTime = %v, want %v", name, h.ModTime, want)
		}
		if h.Uname != "" {
			t.Errorf(`%s: Uname = %q, want ""`, name, h.Uname)
		}
		if h.Gname != "" {
			t.Errorf(`%s: Gname = %q, want ""`, name, h.Gname)
		}
	}
	for name, want := range map[string]struct {
		kind     byte
		mode     int64
		uid, gid int
		data     string
	}{
		"usr/":                                 {tar.TypeDir, 0o755, 0, 0, ""},
		"usr/local/bin/pilot-agent":            {tar.TypeReg, 0o755, 0, 0, string(binary)},
		"usr/local/bin/waypoint":               {tar.TypeLink, 0o755, 0, 0, ""},
		"etc/ssl/certs/ca-certificates.crt":    {tar.TypeReg, 0o644, 0, 0, "certificates"},
		"etc/istio/proxy/":                     {tar.TypeDir, 0o775, 1337, 0, ""},
		"etc/istio/pod/":                       {tar.TypeDir, 0o755, 0, 0, ""},
		"var/lib/istio/data/":                  {tar.TypeDir, 0o775, 1337, 0, ""},
		"var/run/secrets/istio/":               {tar.TypeDir, 0o755, 0, 0, ""},
		"var/run/secrets/tokens/":              {tar.TypeDir, 0o755, 0, 0, ""},
		"var/run/secrets/workload-spiffe-uds/": {tar.TypeDir, 0o775, 1337, 0, ""},
		"tmp/":                                 {tar.TypeDir, 0o1777, 0, 0, ""},
	} {
		f, ok := files[name]
		if !ok {
			t.Errorf("%s is missing from the layer", name)
			continue
		}
		h := f.header
		if h.Typeflag != want.kind {
			t.Errorf("%s: type = %q, want %q", name, h.Typeflag, want.kind)
		}
		if h.Mode != want.mode {
			t.Errorf("%s: mode = %o, want %o", name, h.Mode, want.mode)
		}
		if h.Uid != want.uid || h.Gid != want.gid {
			t.Errorf("%s: owner = %d:%d, want %d:%d", name, h.Uid, h.Gid, want.uid, want.gid)
		}
		if string(f.data) != want.data {
			t.Errorf("%s: content = %.80q (%d bytes), want %.80q (%d bytes)",
				name, f.data, len(f.data), want.data, len(want.data))
		}
	}
	if files["usr/local/bin/waypoint"].header.Linkname != "usr/local/bin/pilot-agent" {
		t.Errorf("waypoint links to %v, want usr/local/bin/pilot-agent",
			files["usr/local/bin/waypoint"].header.Linkname)
	}
	if !strings.Contains(string(files["etc/passwd"].data), "istio-proxy:x:1337:1337:") ||
		!strings.Contains(string(files["etc/group"].data), "istio-proxy:x:1337:") {
		t.Error("etc/passwd or etc/group lacks istio-proxy with ID 1337")
	}
}

// TestInvalidFlagsAreRejected verifies that input that would yield an image
// that does not start, or that istiod ignores, is rejected with a helpful
// error.
func TestInvalidFlagsAreRejected(t *testing.T) {
	dir := t.TempDir()
	amd64, script, windows := writeELFStub(t, elf.EM_X86_64, elf.PT_LOAD), filepath.Join(dir, "script"),
		filepath.Join(dir, "waypoint.exe")
	err := errors.Join(os.WriteFile(script, []byte("#!/bin/sh\n"), 0o600),
		os.WriteFile(windows, []byte("MZ\x90\x00"), 0o600))
	testutil.NoError(t, err)
	out := filepath.Join(dir, "image.tar")
	good := map[string]string{"-binary": amd64, "-tag": "a/b:1", "-out": out, "-ca": ""}
	for name, tc := range map[string]struct {
		flag, value, want string
	}{
		"no binary":            {"-binary", "", "-binary is required"},
		"missing binary":       {"-binary", filepath.Join(dir, "none"), "no such file"},
		"a script":             {"-binary", script, "not a Linux binary"},
		"for Windows":          {"-binary", windows, "not a Linux binary"},
		"other architecture":   {"-platform", "linux/arm64", "-binary is built for linux/amd64"},
		"unknown architecture": {"-platform", "linux/s390x", "-platform is linux/s390x"},
		"no tag":               {"-tag", "a/b", "expected repository:tag"},
		"tag of a port":        {"-tag", "registry.example:5000/b", "expected repository:tag"},
		"no slash":             {"-tag", "waypoint:1", "must contain a slash"},
		"upper case":           {"-tag", "registry.example/A/b:1", "expected repository:tag"},
		"missing CA bundle":    {"-ca", filepath.Join(dir, "none"), "no such file"},
	} {
		t.Run(name, func(t *testing.T) {
			var args []string
			for k, v := range good {
				if k != tc.flag {
					args = append(args, k, v)
				}
			}
			err := runImageCommand(append(args, tc.flag, tc.value), "")
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("error %v, want %q", err, tc.want)
			}
		})
	}
	err = runImageCommand([]string{"-binary", amd64, "-tag", "a/b:1", "-out", out, "-ca", ""}, "yesterday")
	if err == nil || !strings.Contains(err.Error(), "SOURCE_DATE_EPOCH") {
		t.Errorf("runImageCommand() = %v, want an error about SOURCE_DATE_EPOCH", err)
	}
	if _, err := os.Stat(out); err == nil {
		t.Error("the image was written despite invalid flags, want no file")
	}
	err = runImageCommand([]string{"-binary", amd64, "-tag", "registry.example:5000/b:1", "-out", out, "-ca", ""}, "")
	testutil.NoError(t, err)
	files, _ := readTarArchive(t, readFile(t, out))
	at := decodeJSON[ociIndex](t, files["index.json"].data).Manifests[0]
	name := at.Annotations["io.containerd.image.name"]
	if name != "registry.example:5000/b:1" || *at.Platform != (platform{"amd64", "linux"}) {
		t.Errorf("containerd name = %s with platform %v, want registry.example:5000/b:1 on linux/amd64",
			name, at.Platform)
	}
}

// TestDynamicBinaryIsRejected verifies that a binary with an ELF interpreter is
// rejected, because the image has no dynamic loader.
func TestDynamicBinaryIsRejected(t *testing.T) {
	binary, err := os.ReadFile(writeELFStub(t, elf.EM_X86_64, elf.PT_INTERP))
	testutil.NoError(t, err)
	_, err = checkStaticBinary(binary, "linux/amd64")
	if err == nil || !strings.Contains(err.Error(), "CGO_ENABLED=0") {
		t.Errorf("checkStaticBinary() = %v, want an error that suggests CGO_ENABLED=0", err)
	}
}

// TestHardLinkBeforeTargetIsRejected verifies that writeTar returns an error if
// a hard link would precede its target in the tar archive.
func TestHardLinkBeforeTargetIsRejected(t *testing.T) {
	err := writeTar(io.Discard, []tarEntry{{path: "a", linkTarget: "b"}, {path: "b"}}, time.Unix(0, 0))
	if err == nil {
		t.Error("a hard link before its target was accepted, want an error")
	}
}
