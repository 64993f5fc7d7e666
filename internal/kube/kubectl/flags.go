package kubectl

import (
	"slices"

	"github.com/spf13/pflag"
)

// Flags holds the command-line flags that select a cluster.
type Flags struct {
	commandLine         []string
	context, kubeconfig string
}

// Register adds --context, --kubeconfig and --kubectl to flags.
func (f *Flags) Register(flags *pflag.FlagSet) {
	flags.StringVar(&f.context, "context", "", "kubeconfig context to use (default: the current context)")
	flags.StringVar(&f.kubeconfig, "kubeconfig", "", "path to the kubeconfig file (default: kubectl's default)")
	flags.StringSliceVar(&f.commandLine, "kubectl", DefaultCommand,
		"kubectl command and extra arguments, separated by commas, such as kubectl,--as,admin")
}

// Command returns the kubectl command with the arguments that select the cluster.
func (f *Flags) Command() Command {
	k := slices.Clone(f.commandLine)
	if len(k) == 0 {
		k = slices.Clone(DefaultCommand)
	}
	if f.kubeconfig != "" {
		k = append(k, "--kubeconfig", f.kubeconfig)
	}
	if f.context != "" {
		k = append(k, "--context", f.context)
	}
	return k
}
