// Command forestall-provider-ec2 creates hosts as Amazon EC2 instances. The server runs it
// with one JSON request on standard input; see docs/reference/providers.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/aws/aws-sdk-go-v2/config"

	"github.com/forestall/forestall/internal/provider"
	"github.com/forestall/forestall/internal/provider/ec2"
	"github.com/forestall/forestall/internal/version"
)

func main() {
	switch {
	case len(os.Args) == 2 && os.Args[1] == "version":
		fmt.Println(version.String())
		return
	case len(os.Args) > 1:
		fmt.Fprintln(os.Stderr, "usage: forestall-provider-ec2 < REQUEST\nforestall-server runs this program for environments with provider type ec2.")
		os.Exit(2)
	}
	response, err := run(context.Background())
	if err != nil {
		response = provider.Response{Error: ec2.Classify(err)}
	}
	if errors.Join(err, json.NewEncoder(os.Stdout).Encode(response)) != nil {
		os.Exit(1)
	}
}

func run(ctx context.Context) (provider.Response, error) {
	var r provider.Request
	if err := json.NewDecoder(os.Stdin).Decode(&r); err != nil {
		return provider.Response{}, fmt.Errorf("read the request: %w", err)
	}
	if r.EC2 == nil || r.Cluster == "" || r.Environment == "" || r.Host == "" && r.Action != provider.List && r.Action != provider.Check {
		return provider.Response{}, errors.New("the request requires ec2, cluster, environment and, except for list and check, host")
	}
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion(r.EC2.Region))
	if err != nil {
		return provider.Response{}, err
	}
	return ec2.Call(ctx, cfg, r)
}
