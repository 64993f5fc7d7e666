package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// normalizeDemoAddresses validates the --listen and --backend addresses in o
// and rewrites them in host:port form. It also sets o.Zipkin from zipkin.
func normalizeDemoAddresses(o *demo.Options, zipkin string) (err error) {
	if zipkin != "" {
		if o.Zipkin, err = demo.ParseZipkinURL(zipkin); err != nil {
			return fmt.Errorf("--zipkin: %w", err)
		}
	}
	if o.ListenAddr != "" {
		if o.ListenAddr, err = parseListenAddress(o.ListenAddr, 8080); err != nil {
			return fmt.Errorf("--listen: %w", err)
		}
	}
	for name, address := range o.Backends {
		if o.Backends[name], err = parseHostPort(address, 0); err != nil {
			return fmt.Errorf("--backend %s: %w", name, err)
		}
	}
	return nil
}

// readDemoInput validates the namespace in o, and reads stdin if a path is "-".
func readDemoInput(o *demo.Options, stdin io.Reader) (err error) {
	switch {
	case o.Namespace == "":
	case len(o.ManifestPaths) == 0:
		return errors.New("--namespace applies to your own manifests; pass them with -f")
	case !(manifests.ServiceAccount{Namespace: o.Namespace, Name: "default"}).IsValid():
		return fmt.Errorf("invalid namespace %q: must consist of lowercase letters, digits and dashes", o.Namespace)
	}
	if slices.Contains(o.ManifestPaths, "-") {
		o.Stdin, err = io.ReadAll(stdin)
	}
	return err
}

// commandForThisBinary returns the shell word that runs this program from any
// directory. After "make demo", the binary is not in PATH.
func commandForThisBinary() string {
	const name = "waypoint"
	self, err := os.Executable()
	if err != nil {
		return name
	}
	inPath, _ := exec.LookPath(name)
	a, errA := os.Stat(self)
	b, errB := os.Stat(inPath)
	if errA == nil && errB == nil && os.SameFile(a, b) {
		return name
	}
	return query.ShellQuote(self)
}

func demoCommand(extensions []extend.Extension) *cobra.Command {
	o := demo.Options{Extensions: extensions, Version: version, NewAdminDataSources: adminEndpointSources}
	var once bool
	var initDir, zipkin string
	c := &cobra.Command{
		Use:   "demo [FILE|DIR...]",
		Short: "Run a waypoint and a small mesh locally, without a cluster",
		Long: `Run the waypoint on loopback with an embedded control plane, a CA, a client and a
hello-world service.

To load your own manifests, pass files or directories, with or without -f. The
demo reloads them when they change. A single policy or route is enough: the demo
adds its built-in manifests and generates any Services and clients that yours
refer to. If your manifests include a waypoint and a Service, they are treated as
the complete mesh, and only missing clients are generated.`,
		Example: `  waypoint demo -f policy.yaml
  waypoint demo --traffic
  waypoint demo --init mesh/ && waypoint demo -f mesh/
  waypoint demo -f policy.yaml --backend cart=localhost:3000`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			o.Out = cmd.OutOrStdout()
			o.ManifestPaths = append(o.ManifestPaths, args...)
			for _, path := range args {
				if _, err := os.Stat(path); err != nil && path != "-" {
					return usageError{fmt.Errorf("the argument %q is not a manifest file or directory", path)}
				}
			}
			if o.GenerateTraffic && (once || initDir != "") {
				return usageError{errors.New("--traffic cannot be combined with --once or --init")}
			}
			if zipkin != "" && (once || initDir != "") {
				return usageError{errors.New("--zipkin cannot be combined with --once or --init")}
			}
			if once && len(o.ManifestPaths) > 0 {
				return usageError{errors.New("--once runs a built-in scenario and cannot be used with -f")}
			}
			if err := normalizeDemoAddresses(&o, zipkin); err != nil {
				return usageError{err}
			}
			if err := readDemoInput(&o, cmd.InOrStdin()); err != nil {
				return usageError{err}
			}
			o.Command = commandForThisBinary()
			if initDir != "" {
				if err := demo.WriteDefaultManifests(initDir); err != nil {
					return usageError{err}
				}
				fmt.Fprintf(o.Out,
					"wrote the demo manifests to %s; run them with: %s demo -f %s\n",
					initDir, o.Command, query.ShellQuote(initDir))
				return nil
			}
			run := demo.Run
			if once {
				run = demo.RunScenarioOnce
			}
			err := run(cmd.Context(), o)
			if _, ok := errors.AsType[demo.InputError](err); ok {
				return usageError{err}
			}
			if errors.Is(err, demo.ErrUnexpectedResponse) {
				return silentExitError(1) // the table already shows the failure
			}
			return err
		},
	}
	c.Flags().StringArrayVarP(&o.ManifestPaths, "filename", "f", nil,
		"manifest file or directory with policies, routes, plugins, Services, workloads or a Gateway, or - for standard input (repeatable)")
	c.Flags().StringVarP(&o.Namespace, "namespace", "n", "",
		`namespace of the objects that specify none, as in kubectl apply (default "default")`)
	c.Flags().StringVar(&initDir, "init", "", "write the built-in manifests to this directory and exit")
	c.Flags().StringToStringVar(&o.Backends, "backend", nil,
		"use your own local server as a Service's backend, such as cart=localhost:3000")
	c.Flags().BoolVar(&o.GenerateTraffic, "traffic", false,
		"run a small shop with generated requests, some denials and a failing Service")
	c.Flags().BoolVar(&once, "once", false, "run a built-in scenario, print the results and exit (with code 1 if a response is unexpected)")
	c.Flags().StringVar(&o.ListenAddr, "listen", "",
		"address for test requests (default 127.0.0.1:8080, or a free port if it is in use)")
	c.Flags().StringVar(&o.AccessLogPath, "access-log", "",
		"write the access log to this file, for example for waypoint authz replay")
	c.Flags().StringVar(&zipkin, "zipkin", "", "send spans to your own Zipkin server, such as http://localhost:9411")
	return c
}
