// Package v1 declares the kind that Istio's injector registers from apps.openshift.io.
package v1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// GroupVersion is the API version of a [DeploymentConfig].
var GroupVersion = schema.GroupVersion{Group: "apps.openshift.io", Version: "v1"}

// A DeploymentConfig has no spec, because the tests inject no sidecar into one.
type DeploymentConfig struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
}

// DeepCopyObject implements [runtime.Object].
func (c *DeploymentConfig) DeepCopyObject() runtime.Object {
	return &DeploymentConfig{TypeMeta: c.TypeMeta, ObjectMeta: *c.DeepCopy()}
}
