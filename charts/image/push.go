package main

import (
	"fmt"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// pushImage uploads an image or an index with the credentials that Docker or
// Podman has stored. A registry on loopback or a private IP may use plain HTTP.
func pushImage(reference string, image remote.Taggable) error {
	tag, err := name.NewTag(reference)
	if err != nil {
		return err
	}
	if err := remote.Push(tag, image, remote.WithAuthFromKeychain(authn.DefaultKeychain)); err != nil {
		return fmt.Errorf("pushing %s: %w", tag.Name(), err)
	}
	fmt.Println("pushed", tag.Name())
	return nil
}
