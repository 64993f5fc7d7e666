package main

import (
	"debug/elf"
	"debug/macho"
	"debug/pe"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// TestArchivesContainWorkingBinaries unpacks each archive with standard tools
// and verifies that its binary is built for the right platform. Linux binaries
// must also be static and pass a smoke test.
func TestArchivesContainWorkingBinaries(t *testing.T) {
	for _, target := range releasedTargets(t) {
		t.Run(target.os+"_"+target.arch, func(t *testing.T) {
			dir := t.TempDir()
			if target.os == "windows" {
				archive, _ := releaseArtifact(t, "gowaypoint_VERSION_windows_amd64.zip")
				mustRun(t, requireTool(t, "unzip", "unzip"), "-q", archive, "-d", dir)
			} else {
				archive, _ := releaseArtifact(t, "gowaypoint_VERSION_"+target.os+"_"+target.arch+".tar.gz")
				mustRun(t, "tar", "-xzf", archive, "-C", dir)
			}
			_, version := releaseArtifact(t, "")
			unpacked := filepath.Join(dir, "gowaypoint_"+version+"_"+target.os+"_"+target.arch)
			for _, name := range []string{
				"LICENSE", "THIRD-PARTY-LICENSES", "README.md", "man/waypoint-authz-check.1", "completions/_waypoint",
			} {
				if len(readFile(t, filepath.Join(unpacked, name))) == 0 {
					t.Errorf("%s is empty", name)
				}
			}
			binary := filepath.Join(unpacked, target.binaryName())
			if info, err := os.Stat(binary); err != nil || info.Mode().Perm() != 0o755 {
				t.Errorf("Stat() of the binary = mode %v, %v, want 0755", info.Mode(), err)
			}
			switch target.os {
			case "linux":
				checkStaticELF(t, binary, target.arch)
				smokeTest(t, version, commandForArch(t, binary, target.arch)...)
			case "darwin":
				f, err := macho.Open(binary)
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = f.Close() }()
				if want := map[string]macho.Cpu{"amd64": macho.CpuAmd64,
					"arm64": macho.CpuArm64}[target.arch]; f.Cpu != want || f.Type != macho.TypeExec {
					t.Errorf("Mach-O file = %v for %v, want an executable for %v", f.Type, f.Cpu, want)
				}
				if target.arch == "arm64" && !hasCodeSignature(f) {
					t.Error("the arm64 binary is not signed, want a signature, which macOS requires")
				}
			case "windows":
				f, err := pe.Open(binary)
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = f.Close() }()
				if f.Machine != pe.IMAGE_FILE_MACHINE_AMD64 || f.Characteristics&pe.IMAGE_FILE_EXECUTABLE_IMAGE == 0 {
					t.Errorf("PE header: machine %x, characteristics %x, want an amd64 executable",
						f.Machine, f.Characteristics)
				}
			}
		})
	}
}

// checkStaticELF fails the test unless binary is built for arch and is
// statically linked.
func checkStaticELF(t *testing.T, binary, arch string) {
	t.Helper()
	f, err := elf.Open(binary)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	if want := map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}[arch]; f.Machine != want {
		t.Errorf("for %v, want %v", f.Machine, want)
	}
	for _, p := range f.Progs {
		if p.Type == elf.PT_INTERP {
			t.Error("the binary is linked dynamically, want static")
		}
	}
}

// hasCodeSignature reports whether the Mach-O file f has a code signature,
// which may be an ad hoc signature.
func hasCodeSignature(f *macho.File) bool {
	const codeSignature = 0x1d // LC_CODE_SIGNATURE
	for _, l := range f.Loads {
		if raw := l.Raw(); f.ByteOrder.Uint32(raw) == codeSignature {
			return true
		}
	}
	return false
}

// commandForArch returns the command that runs binary on this machine. It uses
// QEMU if arch is not the machine's architecture.
func commandForArch(t *testing.T, binary, arch string) []string {
	t.Helper()
	if arch == runtime.GOARCH {
		return []string{binary}
	}
	return []string{
		requireTool(t, map[string]string{"amd64": "qemu-x86_64", "arm64": "qemu-aarch64"}[arch], "qemu-user"), binary,
	}
}

const policyYAML = `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules: [{to: [{operation: {methods: [GET]}}]}]
`

// smokeTest runs the commands that a new user tries first. It prints the
// version, checks a policy, and runs the demo with an allowed and a denied
// request.
func smokeTest(t *testing.T, version string, command ...string) {
	t.Helper()
	got := mustRun(t, append(command, "version")...)
	if !strings.HasPrefix(got, "gowaypoint "+version+" (revision ") || strings.Contains(got, "unknown") {
		t.Errorf("waypoint version = %q, want version %v with a revision", got, version)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "policy.yaml"), []byte(policyYAML), 0o600); err != nil {
		t.Fatal(err)
	}
	for method, want := range map[string]string{"GET": "ALLOW", "POST": "DENY"} {
		out, err := runInDir(t, dir, nil,
			append(command, "authz", "check", "policy.yaml", "--method", method, "--path", "/")...)
		if !strings.HasPrefix(out, want) {
			t.Errorf("authz check --method %s = %s, %v, want %v", method, out, err, want)
		}
	}
	out, err := runInDir(t, dir, nil, append(command, "demo", "--once")...)
	if err != nil || !strings.Contains(out, "403") {
		t.Errorf("waypoint demo --once = %s, %v, want a 403 in the output", out, err)
	}
}
