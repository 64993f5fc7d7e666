package authzcmd

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	kube "github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
)

// clusterInput holds the flags that make a live cluster part of the input, and
// what was read from it.
type clusterInput struct {
	enabled bool
	kubectl kube.Flags
	mesh    *rollout.Mesh // nil until it is read
	// moreKinds lists the kinds to read besides those that affect a decision.
	moreKinds []string
	// arguments repeats the flags that were passed, for a printed command.
	arguments string
}

func (ci *clusterInput) register(c *cobra.Command) {
	c.Flags().BoolVar(&ci.enabled, "cluster", false,
		`read the live cluster, as it would be after applying the files, if any; changes nothing`)
	ci.kubectl.Register(c.Flags())
}

// registerForTraffic is like register, for the commands that judge observed traffic.
func (ci *clusterInput) registerForTraffic(c *cobra.Command) {
	ci.register(c)
	ci.moreKinds = []string{rollout.CronJobKind}
}

// registerWithJobs is like register, for a command that reports the policies that
// select no pods. A Job has none when it has finished, or a CronJob between its runs.
func (ci *clusterInput) registerWithJobs(c *cobra.Command) {
	ci.register(c)
	ci.moreKinds = []string{rollout.JobKind, rollout.CronJobKind}
}

// parseFlags sets ci.arguments. It returns an error for a flag that lacks --cluster.
func (ci *clusterInput) parseFlags(cmd *cobra.Command) error {
	if ci.enabled {
		ci.arguments = " --cluster"
	}
	for _, name := range []string{"context", "kubeconfig", "kubectl"} {
		if flag := cmd.Flags().Lookup(name); flag != nil && flag.Changed {
			if !ci.enabled {
				return fmt.Errorf("--%s requires --cluster", name)
			}
			value := flag.Value.String()
			if name == "kubectl" {
				value = value[1 : len(value)-1] // a list has brackets
			}
			ci.arguments += " --" + name + " " + query.ShellQuote(value)
		}
	}
	return nil
}

// loadWithCluster calls load, after it has read the cluster if --cluster is set.
func (in *inputFlags) loadWithCluster(
	cmd *cobra.Command, o manifest.Options, load func(manifest.Options) ([]manifest.OverlayManifests, error),
) ([]manifest.OverlayManifests, error) {
	ci := &in.cluster
	if err := ci.parseFlags(cmd); err != nil {
		return nil, err
	}
	if !ci.enabled {
		return load(o)
	}
	var stdin []byte
	if slices.Contains(in.files, "-") {
		var err error
		if stdin, err = io.ReadAll(io.LimitReader(o.Stdin, manifest.MaxInputBytes+1)); err != nil {
			return nil, fmt.Errorf("standard input: %w", err)
		}
	}
	if ci.mesh != nil {
		return in.applyFiles(cmd, o, stdin, load)
	}
	if err := in.readCluster(cmd, nil); err != nil {
		return nil, err
	}
	all, err := in.applyFiles(cmd, o, stdin, load)
	if err != nil {
		return nil, err
	}
	return all, in.checkClusterInput(cmd, all)
}

// checkClusterInput returns an error if the files are empty, as after a failed
// "helm template", or if --for names a Service that does not exist.
func (in *inputFlags) checkClusterInput(cmd *cobra.Command, all []manifest.OverlayManifests) error {
	first := all[0].Set
	if len(in.files) > 0 && first.AppliedObjects+len(first.SkippedInputs) == 0 {
		return errors.New("the files have no Kubernetes resources to apply")
	}
	if flag := cmd.Flags().Lookup("for"); flag != nil {
		target, err := first.ParseTarget(flag.Value.String(), in.namespace)
		mayExist := func(v manifest.OverlayManifests) bool { return !v.LacksService(target) }
		if err == nil && !slices.ContainsFunc(all, mayExist) {
			return fmt.Errorf("%s does not exist in the cluster; list the Services with `%s`",
				manifest.ObjectName(target), in.cluster.kubectl.Command().CommandLine("get", "services", "-A"))
		}
	}
	return nil
}

// applyFiles calls load with the objects of the cluster. It reads more namespaces
// if the files need them.
func (in *inputFlags) applyFiles(
	cmd *cobra.Command, o manifest.Options, stdin []byte,
	load func(manifest.Options) ([]manifest.OverlayManifests, error),
) ([]manifest.OverlayManifests, error) {
	ci := &in.cluster
	for {
		o.Stdin = bytes.NewReader(stdin)
		o.Namespace = in.namespace
		o.Cluster = ci.mesh.Objects
		o.Coverage = ci.mesh.Coverage
		all, err := load(o)
		if err != nil || ci.mesh.Namespaces == nil {
			return all, err
		}
		// The files can name namespaces that have not been tried.
		var more []string
		for _, v := range all {
			more = append(more, v.NamespacesInFiles()...)
		}
		more = slices.DeleteFunc(more, func(name string) bool { return slices.Contains(ci.mesh.Namespaces, name) })
		if len(more) == 0 {
			return all, nil
		}
		if err := in.readCluster(cmd, append(more, ci.mesh.Namespaces...)); err != nil {
			return nil, err
		}
	}
}

// readCluster reads the cluster. A user who may not read all namespaces gets
// those that the flags name, and those in more.
func (in *inputFlags) readCluster(cmd *cobra.Command, more []string) (err error) {
	k := in.cluster.kubectl.Command()
	if in.cluster.mesh == nil {
		if err := k.LogIn(cmd.Context(), cmd.ErrOrStderr()); err != nil {
			return err
		}
	}
	if !cmd.Flags().Changed("namespace") {
		// Without a context there is no namespace, and reading reports the cause.
		name, _ := k.ContextNamespace(cmd.Context())
		in.namespace = cmp.Or(name, in.namespace)
	}
	value := func(name string) string {
		if flag := cmd.Flags().Lookup(name); flag != nil {
			return flag.Value.String()
		}
		return ""
	}
	var namespaces []string
	if parts := strings.Split(value("for"), "/"); len(parts) >= 3 {
		namespaces = append(namespaces, parts[1])
	} else if d, ok := istioname.ParseDestination(value("for")); ok && d.Namespace != "" {
		namespaces = append(namespaces, d.Namespace)
	}
	if namespaces == nil || cmd.Flags().Changed("namespace") {
		namespaces = append(namespaces, in.namespace)
	}
	if name := manifest.ClientNamespace(value("source")); name != "" {
		namespaces = append(namespaces, name)
	}
	namespaces = append(namespaces, more...)
	in.cluster.mesh, err = rollout.ReadMesh(cmd.Context(), k, namespaces, len(in.files) > 0, in.cluster.moreKinds...)
	if err != nil {
		return fmt.Errorf("cannot read the cluster: %w", err)
	}
	return nil
}

// printWarnings reports the objects that could not be read.
func (ci *clusterInput) printWarnings(cmd *cobra.Command) {
	if ci.mesh == nil {
		return
	}
	for _, warning := range ci.mesh.Warnings {
		if !strings.HasSuffix(warning, "--istio") ||
			(cmd.Flags().Lookup("istio") != nil && !cmd.Flags().Changed("istio")) {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning:", warning)
		}
	}
	ci.mesh.Warnings = nil
}
