package main

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"
)

// systemCAPath is the location of the CA bundle on Debian, Alpine and their
// derivatives. The image uses the same path, which Go checks first.
const systemCAPath = "/etc/ssl/certs/ca-certificates.crt"

// fallbackCAPaths lists the locations of the CA bundle on other build machines
// (macOS, BSD and Fedora).
var fallbackCAPaths = []string{"/etc/ssl/cert.pem", "/etc/pki/tls/certs/ca-bundle.crt"}

func main() {
	if err := runImageCommand(os.Args[1:], os.Getenv("SOURCE_DATE_EPOCH")); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

func runImageCommand(args []string, epoch string) error {
	flags := flag.NewFlagSet("image", flag.ContinueOnError)
	var binaries []string
	const usage = "static Linux binary to install as /usr/local/bin/pilot-agent and /usr/local/bin/waypoint; repeat for a multi-architecture image"
	flags.Func("binary", usage, func(name string) error {
		if name != "" {
			binaries = append(binaries, name)
		}
		return nil
	})
	chart := flags.String("chart", "", "package the Helm chart to this file instead of building an image, and write it to -out as an OCI artifact")
	tag := flags.String("tag", "", "image name and tag, such as registry.example/gowaypoint/waypoint:0.1.0")
	out := flags.String("out", "", "tarball to write")
	push := flags.Bool("push", false, "also push the image to the registry in -tag, with the credentials of docker login")
	platform := flags.String("platform", "", "expected platform of the binary: linux/amd64 or linux/arm64 (default: detected from the binary)")
	ca := flags.String("ca", defaultCAPath(), "CA bundle for servers outside the mesh; empty for none")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	for name, missing := range map[string]bool{
		"binary": len(binaries) == 0 && *chart == "", "tag": *tag == "", "out": *out == "",
	} {
		if missing {
			return fmt.Errorf("-%s is required; see -help", name)
		}
	}
	if len(binaries) > 0 && *chart != "" {
		return errors.New("-binary and -chart cannot be used together")
	}
	if *push && *chart != "" {
		return errors.New("-push and -chart cannot be used together")
	}
	o := imageOptions{imageReference: *tag, requiredPlatform: *platform}
	if epoch != "" {
		seconds, err := strconv.ParseInt(epoch, 10, 64)
		if err != nil || seconds < 0 {
			return fmt.Errorf("invalid SOURCE_DATE_EPOCH %q: expected seconds since 1970", epoch)
		}
		o.creationTime = time.Unix(seconds, 0)
	} else {
		o.creationTime = time.Unix(0, 0)
	}
	if *chart != "" {
		packed, artifact, err := buildChart(o.imageReference, o.creationTime)
		if err != nil {
			return err
		}
		return errors.Join(os.WriteFile(*chart, packed, 0o644),
			os.WriteFile(*out, artifact, 0o644))
	}
	for _, name := range binaries {
		binary, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		o.binariesPerArch = append(o.binariesPerArch, binary)
	}
	if *ca != "" {
		var err error
		o.caBundle, err = os.ReadFile(*ca)
		switch {
		case errors.Is(err, fs.ErrNotExist) && *ca == systemCAPath:
			fmt.Fprintf(os.Stderr, "image: %s not found, so the image has no CA bundle and XDS_ROOT_CA=SYSTEM will not trust any server\n", systemCAPath)
		case err != nil:
			return err
		}
		var removed []string
		if o.caBundle, removed = removeCompromisedRoots(o.caBundle); len(removed) > 0 {
			fmt.Fprintf(os.Stderr, "image: removed these roots from the CA bundle because their intermediate keys are compromised: %s\n",
				strings.Join(removed, ", "))
		}
	}
	image, archive, err := buildImage(o)
	if err != nil {
		return err
	}
	if err := os.WriteFile(*out, archive, 0o644); err != nil || !*push {
		return err
	}
	return pushImage(*tag, image)
}

// defaultCAPath returns the path of the build machine's CA bundle, or
// [systemCAPath] if no bundle exists.
func defaultCAPath() string {
	for _, name := range append([]string{systemCAPath}, fallbackCAPaths...) {
		if _, err := os.Stat(name); err == nil {
			return name
		}
	}
	return systemCAPath
}
