package rollout

import (
	"context"
	"fmt"
	"io"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// runKeepingOwners runs a step that annotates a Gateway, and then gives the Gateway
// its previous managedFields back, for the reasons of [kubectl.Command.KeepOwners].
func runKeepingOwners(ctx context.Context, k kubectl.Command, step KubectlStep, log io.Writer) error {
	var live kubeObject
	ownersErr := k.Get(ctx, &live, append([]string{"--show-managed-fields"}, step.target.kubectlArgs()...)...)
	if _, err := k.Run(ctx, "", step.Args...); err != nil {
		return err
	}
	owners := live.Metadata.ManagedFields
	if owners.TakesOverEdits() {
		return nil
	}
	for _, entry := range owners {
		// An earlier edit by hand must not own the annotations either.
		if manager := entry["manager"]; manager == "kubectl-annotate" || manager == "kubectl-patch" {
			owned := objectAt(entry, "fieldsV1", "f:metadata", "f:annotations")
			delete(owned, "f:"+proxyImageAnnotation)
			delete(owned, "f:"+envoyImageAnnotation)
		}
	}
	if len(owners) > 0 {
		patch := patchStep(step.target, jsonObject{"metadata": jsonObject{"managedFields": owners}})
		_, ownersErr = k.Run(context.WithoutCancel(ctx), "", patch.Args...)
	}
	if ownersErr != nil {
		fmt.Fprintf(log, "warning: kubectl now owns the annotation %s, so server-side apply may fail to change or remove it: %s\n",
			proxyImageAnnotation, oneLine(ownersErr))
	}
	return nil
}
