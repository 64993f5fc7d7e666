package authzcmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A releaseFlag holds --istio, which selects the Istio release to emulate.
type releaseFlag struct {
	istioVersion string
	cmd          *cobra.Command // notes go to this command's stderr
}

func (rf *releaseFlag) register(cmd *cobra.Command) {
	rf.cmd = cmd
	cmd.Flags().StringVar(&rf.istioVersion, "istio", "",
		"Istio release to emulate, such as 1.31.4 (default: that of the cluster, or else "+istio.Newest.String()+")")
}

// parse returns the release in --istio. It prints a note if that is newer than all
// known releases.
func (rf *releaseFlag) parse() (istio.Version, error) {
	v, err := istio.ParseVersion(rf.istioVersion)
	if err != nil {
		return 0, fmt.Errorf("--istio: %w", err)
	}
	if known, ok := istio.EffectiveVersion(rf.istioVersion); ok {
		fmt.Fprintf(rf.cmd.ErrOrStderr(), "note: istiod %s is newer than the supported versions; treating it as %s\n",
			rf.istioVersion, known)
	}
	return v, nil
}

// release returns the Istio release to emulate, and whether its patch number is open.
// That is the one in --istio, if cmd has that flag, or else that of the cluster.
func (ci *clusterInput) release(cmd *cobra.Command) (v istio.Version, anyPatch bool) {
	var name string
	if flag := cmd.Flags().Lookup("istio"); flag != nil {
		name = flag.Value.String()
	}
	if name == "" && ci.mesh != nil {
		name = ci.mesh.Version
	}
	// The command has checked its flag. A cluster may run a build without a number.
	v, _ = istio.ParseVersion(name)
	return v, !istio.NamesPatch(name)
}
