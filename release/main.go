package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	version := flag.String("version", "", "release version, without the leading v")
	root := flag.String("root", "..", "root of the source checkout")
	out := flag.String("out", "", "output directory, which is emptied first (default: dist in the checkout)")
	platforms := flag.String("platforms", "", "platforms to build, such as linux/amd64,linux/arm64 (default: all release platforms)")
	flag.Parse()
	targets, err := parseTargets(*platforms)
	if err == nil {
		err = run(ctx, targets, *root, *out, *version)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

// A releaseBuilder holds the settings for building one gowaypoint release: its
// version, platforms and directories.
type releaseBuilder struct {
	checkoutDir string
	outDir      string
	workDir     string
	version     string
	date        time.Time
	targets     []targetPlatform
}

// A targetPlatform is a platform for which a binary is built.
type targetPlatform struct{ os, arch string }

// allTargetPlatforms lists the platforms of a full release.
var allTargetPlatforms = []targetPlatform{
	{"linux", "amd64"}, {"linux", "arm64"}, {"darwin", "amd64"}, {"darwin", "arm64"}, {"windows", "amd64"},
}

func (t targetPlatform) String() string { return t.os + "/" + t.arch }

// parseTargets parses a comma-separated list of platforms and returns them in
// the order of [allTargetPlatforms]. An empty list selects all platforms.
func parseTargets(list string) ([]targetPlatform, error) {
	if list == "" {
		return allTargetPlatforms, nil
	}
	names := strings.Split(list, ",")
	var out []targetPlatform
	for _, t := range allTargetPlatforms {
		if slices.Contains(names, t.String()) {
			out = append(out, t)
		}
	}
	if len(out) != len(names) {
		return nil, fmt.Errorf("invalid -platforms %s: supported platforms are %v", list, allTargetPlatforms)
	}
	return out, nil
}

func run(ctx context.Context, targets []targetPlatform, root, out, version string) error {
	if version == "" {
		return errors.New("-version is required")
	}
	root, err := filepath.Abs(root)
	if err != nil {
		return err
	}
	if out == "" {
		out = filepath.Join(root, "dist")
	}
	r := releaseBuilder{checkoutDir: root, outDir: out, version: version, targets: targets}
	if r.workDir, err = os.MkdirTemp("", "release-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(r.workDir) }()
	if r.date, err = r.sourceDateEpoch(ctx); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(r.outDir),
		os.MkdirAll(r.outDir, 0o755)); err != nil {
		return err
	}
	if err := r.buildBinaries(ctx); err != nil {
		return err
	}
	docs, err := r.collectDocuments(ctx)
	if err != nil {
		return err
	}
	for _, step := range []func() error{
		func() error { return r.writeArchives(docs) },
		func() error { return r.writeDebPackages(docs) },
		func() error { return r.writeImage(ctx) },
		func() error { return r.writeChart(ctx) },
		func() error { return r.writeSBOM(ctx) },
		r.writeChecksums,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// sourceDateEpoch returns the timestamp for all files of the release. It is
// SOURCE_DATE_EPOCH if that is set, and otherwise the commit time.
func (r *releaseBuilder) sourceDateEpoch(ctx context.Context) (time.Time, error) {
	text := os.Getenv("SOURCE_DATE_EPOCH")
	if text == "" {
		var err error
		if text, err = r.runCommand(ctx, nil, "git", "log", "-1", "--format=%ct"); err != nil {
			return time.Time{}, fmt.Errorf("SOURCE_DATE_EPOCH is not set and the commit time cannot be read: %w", err)
		}
	}
	seconds, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	return time.Unix(seconds, 0).UTC(), err
}

// runCommand runs a command in the checkout, with env added to its environment,
// and returns its standard output.
func (r *releaseBuilder) runCommand(ctx context.Context, env []string, args ...string) (string, error) {
	c := exec.CommandContext(ctx, args[0], args[1:]...)
	c.Dir = r.checkoutDir
	c.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0", "SOURCE_DATE_EPOCH="+strconv.FormatInt(r.date.Unix(), 10))
	c.Env = append(c.Env, env...)
	var out bytes.Buffer
	c.Stdout = &out
	c.Stderr = os.Stderr
	if err := c.Run(); err != nil {
		return "", fmt.Errorf("%s: %w", strings.Join(args, " "), err)
	}
	return out.String(), nil
}

func (r *releaseBuilder) binaryPath(t targetPlatform) string {
	return filepath.Join(r.workDir, t.os+"_"+t.arch, t.binaryName())
}

func (t targetPlatform) binaryName() string {
	if t.os == "windows" {
		return "waypoint.exe"
	}
	return "waypoint"
}

func (r *releaseBuilder) buildBinaries(ctx context.Context) error {
	for _, t := range r.targets {
		fmt.Printf("building for %s\n", t)
		// The binary embeds the commit for "waypoint version". The build fails
		// if git cannot determine the commit.
		_, err := r.runCommand(ctx, []string{"GOOS=" + t.os, "GOARCH=" + t.arch},
			"go", "build", "-trimpath", "-tags=grpcnotrace", "-buildvcs=true", "-ldflags",
			"-s -w -X github.com/gowaypoint/gowaypoint/extend/program.version="+r.version, "-o", r.binaryPath(t),
			"./cmd/waypoint")
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *releaseBuilder) writeImage(ctx context.Context) error {
	args := []string{
		"go", "run", "-trimpath", "./charts/image", "-tag", "localhost/gowaypoint/waypoint:" + r.version, "-out",
		r.artifactPath("image.tar"),
	}
	// Docker's older image store gives the name to the last image. Put amd64
	// last, because most Docker hosts use it.
	for _, arch := range slices.Backward(linuxArchitectures(r.targets)) {
		args = append(args, "-binary", r.binaryPath(targetPlatform{"linux", arch}))
	}
	_, err := r.runCommand(ctx, nil, args...)
	return err
}

// linuxArchitectures returns the architectures of the Linux platforms in
// targets. Packages and the image are built for these.
func linuxArchitectures(targets []targetPlatform) (names []string) {
	for _, t := range targets {
		if t.os == "linux" {
			names = append(names, t.arch)
		}
	}
	return names
}

func (r *releaseBuilder) writeChart(ctx context.Context) error {
	_, err := r.runCommand(ctx, nil, "go", "run", "-trimpath", "./charts/image", "-chart",
		filepath.Join(r.outDir, "waypoint-"+r.version+".tgz"),
		"-tag", "gowaypoint/charts/waypoint:"+r.version, "-out", r.artifactPath("chart.tar"))
	return err
}

// artifactPath returns the output path of the artifact whose name ends in
// suffix.
func (r *releaseBuilder) artifactPath(suffix string) string {
	return filepath.Join(r.outDir, "gowaypoint_"+r.version+"_"+suffix)
}

func (r *releaseBuilder) writeChecksums() error {
	files, err := os.ReadDir(r.outDir)
	if err != nil {
		return err
	}
	var sums strings.Builder
	for _, f := range files {
		data, err := os.ReadFile(filepath.Join(r.outDir, f.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(data), f.Name())
	}
	fmt.Printf("%s contains %d files, built with %s\n", r.outDir, len(files)+1, runtime.Version())
	return writeArtifact(filepath.Join(r.outDir, "SHA256SUMS"), []byte(sums.String()))
}

// writeArtifact writes a world-readable file of the release.
func writeArtifact(name string, data []byte) error {
	return os.WriteFile(name, data, 0o644)
}
