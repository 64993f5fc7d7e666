package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/internal/ztunnel"
)

// The test process passes these environment variables to the copy of itself
// that it runs in new Linux namespaces.
const (
	envInsideNamespaces = "GOWAYPOINT_LAB_INSIDE" // set in the inner process
	envToolsDir         = "GOWAYPOINT_LAB_TOOLS"  // the directory that build.sh created
	// envProgramsDir names the directory with the built programs. The inner
	// process removes that directory.
	envProgramsDir = "GOWAYPOINT_LAB_PROGRAMS"
)

// envWaypointBinary names the environment variable that holds the absolute path
// of a static waypoint binary to use instead of building cmd/waypoint.
const envWaypointBinary = "GOWAYPOINT_LAB_WAYPOINT"

// envRelease names the environment variable that selects an Istio release, such
// as 1.31, instead of the one in go.mod.
const envRelease = "GOWAYPOINT_LAB_ISTIO"

// envArtifactsDir names the environment variable that holds the directory to
// which all logs are copied.
const envArtifactsDir = "GOWAYPOINT_LAB_ARTIFACTS"

// stateDir is the directory for all files of the test cluster. It is under
// /run, which is private and in memory for the test process that runs in new
// Linux namespaces.
const stateDir = "/run/lab"

// A GoBinary is a Go executable that a test puts in its custom container
// images. It is built in the test's module with the same flags as in build.sh,
// so that it reuses Istio's packages from the build cache. It may need the
// machine's C library; see [runner.SharedLibrariesNeededBy].
type GoBinary struct {
	Name          string // file name of the binary
	GoPackagePath string
	// ModuleDir, if set, is another module to build it in, relative to e2e.
	ModuleDir string
}

// Path returns the path of the built program. It is valid only in the tests
// that [Main] runs.
func (b GoBinary) Path() string { return filepath.Join(programsDir, b.Name) }

// Main builds the default programs and extraPrograms, runs the tests of m in
// new Linux namespaces, and returns the exit code for TestMain. Without root,
// Main prints a notice and runs no tests. It then returns 0, or 1 in CI
// (CI=true).
func Main(m interface{ Run() int }, extraPrograms ...GoBinary) int {
	if memberNumber != 0 {
		if err := runMember(); err != nil {
			fmt.Fprintln(os.Stderr, "lab:", err)
			return 1
		}
		return 0
	}
	if os.Getenv(envInsideNamespaces) != "" {
		if err := setUpNamespaces(); err != nil {
			fmt.Fprintln(os.Stderr, "lab:", err)
			return 1
		}
		return m.Run()
	}
	if os.Geteuid() != 0 {
		fmt.Fprintln(os.Stderr, "lab: NOT RUN: creating network namespaces requires root (sudo make lab)")
		if os.Getenv("CI") == "true" {
			return 1
		}
		return 0
	}
	code, err := runInNamespaces(extraPrograms)
	if err != nil {
		fmt.Fprintln(os.Stderr, "lab:", err)
		return 1
	}
	return code
}

// runInNamespaces builds the default programs and extraPrograms, reruns the
// test binary in new Linux namespaces, and returns its exit code.
func runInNamespaces(extraPrograms []GoBinary) (code int, err error) {
	programs, err := newBuildDir(os.TempDir())
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, programs.remove()) }()
	tools, err := buildPrograms(programs.dir, extraPrograms)
	if err != nil {
		return 0, err
	}
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}

	// The kernel sends the death signal when the thread that started the child
	// exits, so keep this thread alive.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.Command(self, os.Args[1:]...)
	cmd.Env = append(os.Environ(), envInsideNamespaces+"=1", envToolsDir+"="+tools, envProgramsDir+"="+programs.dir)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWPID,
		Pdeathsig:  syscall.SIGKILL,
	}
	err = cmd.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		return max(exit.ExitCode(), 1), nil
	}
	return 0, err
}

// buildPrograms builds the control plane, which is cached, and builds this
// repository's programs into the directory programs. It returns the directory
// of the control plane tools.
func buildPrograms(programs string, extraPrograms []GoBinary) (tools string, err error) {
	// The caller may be in another module.
	find := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/gowaypoint/gowaypoint/e2e")
	find.Stderr = os.Stderr
	found, err := find.Output()
	if err != nil {
		return "", fmt.Errorf("looking for e2e: %w", err)
	}
	e2e := strings.TrimSpace(string(found))
	script := exec.Command(filepath.Join(e2e, "lab", "build.sh"))
	if release := os.Getenv(envRelease); release != "" {
		script = exec.Command(filepath.Join(e2e, "lab", "build-release.sh"), release)
	}
	script.Stderr = os.Stderr
	out, err := script.Output()
	if err != nil {
		return "", fmt.Errorf("building the control plane: %w", err)
	}
	targets := []struct{ name, dir, pkg string }{{"helloworld", e2e, "./lab/helloworld"}}
	if ready := os.Getenv(envWaypointBinary); ready != "" {
		if err := os.Symlink(ready, filepath.Join(programs, "waypoint")); err != nil {
			return "", err
		}
	} else {
		targets = append(targets, struct{ name, dir, pkg string }{"waypoint", filepath.Dir(e2e), "./cmd/waypoint"})
	}
	if real := os.Getenv(ztunnel.BinaryEnvVar); real != "" {
		if err := os.Symlink(real, filepath.Join(programs, "ztunnel")); err != nil {
			return "", err
		}
	}
	for _, target := range targets {
		cmd := exec.Command("go", "build", "-trimpath", "-o", filepath.Join(programs, target.name), target.pkg)
		cmd.Dir = target.dir
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0") // a pod has no libc
		cmd.Stdout = os.Stderr
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			return "", fmt.Errorf("building %s: %w", target.pkg, err)
		}
	}
	for _, program := range extraPrograms {
		cmd := exec.Command("go", "build", "-ldflags=-s -w", "-o", filepath.Join(programs, program.Name),
			program.GoPackagePath)
		if program.ModuleDir != "" {
			cmd.Dir = filepath.Join(e2e, program.ModuleDir)
		}
		cmd.Stdout = os.Stderr
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			return "", fmt.Errorf("building %s: %w", program.GoPackagePath, err)
		}
	}
	return strings.TrimSpace(string(out)), nil
}

// setUpNamespaces initializes the Linux namespaces in which runInNamespaces
// started this process.
func setUpNamespaces() error {
	// Mounts created here must not propagate to the host.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("making mounts private: %w", err)
	}
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mounting /proc: %w", err)
	}
	if err := unix.Mount("tmpfs", "/run", "tmpfs", 0, "mode=0755"); err != nil {
		return fmt.Errorf("mounting /run: %w", err)
	}
	if err := os.MkdirAll(stateDir, 0o755); err != nil {
		return err
	}
	if err := moveProgramsToStateDir(os.Getenv(envProgramsDir)); err != nil {
		return err
	}
	return nil
}

// programsDir is the directory that holds the built executables, as seen from
// inside the test's Linux namespaces.
var programsDir = filepath.Join(stateDir, "programs")

// moveProgramsToStateDir moves the built executables from the given directory
// into the in-memory /run of the test's mount namespace. No files are then left
// behind, even if the parent test process is killed.
func moveProgramsToStateDir(from string) error {
	if err := copyFiles(from, programsDir, 0o755); err != nil {
		return err
	}
	return os.RemoveAll(from)
}
