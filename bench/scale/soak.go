package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"gonum.org/v1/gonum/stat"
)

const (
	churnEvery  = 2 * time.Second
	soakSamples = 60
	// maxGrowth is the largest relative growth in resource use that the soak test allows between
	// the first and the last third of its samples.
	maxGrowth = 0.1
)

// runSoak measures the resource use of the servers and agents under churn, and fails
// unless it is flat.
func (f *fleet) runSoak(ctx context.Context) error {
	c := &churn{fleet: f, random: rand.New(rand.NewPCG(1, 1))}
	if err := c.warmUp(ctx); err != nil {
		return err
	}
	var samples [][]reading
	began, before, ticks := time.Now(), c.created, time.Tick(churnEvery)
	for step := 0; len(samples) < soakSamples; step++ {
		if err := c.step(ctx, step); err != nil {
			fmt.Fprintln(os.Stderr, "churn:", err)
		}
		if <-ticks; ctx.Err() != nil {
			return ctx.Err()
		}
		if time.Since(began) >= f.soak*time.Duration(len(samples)+1)/soakSamples {
			sample, err := f.readUsage(ctx, len(samples)+1)
			if err != nil {
				return err
			}
			samples = append(samples, sample)
			fmt.Fprintf(os.Stderr, "%s  sample %d of %d: %v\n", time.Now().Format(time.TimeOnly), len(samples), soakSamples, sample)
		}
	}
	replaced, planned := c.created-before, int(f.soak/churnEvery)
	f.results.add("groups replaced", "%d", replaced)
	err := f.results.addGrowth(samples)
	if replaced < planned*9/10 {
		err = errors.Join(err, fmt.Errorf("only %d of %d groups were replaced", replaced, planned))
	}
	return errors.Join(err, f.untilServing(ctx))
}

// warmUp runs the same churn faster, to fill the stores that grow up to a fixed size: the
// Raft log, the request IDs and each group's decisions. At the normal rate, that takes hours.
func (c *churn) warmUp(ctx context.Context) error {
	began := time.Now()
	for step := 0; c.created < c.warmUpGroups; step++ {
		if err := c.step(ctx, step); err != nil && step > 2*c.warmUpGroups {
			return fmt.Errorf("warm-up: %w", err)
		}
		if err := sleep(ctx, churnEvery/20); err != nil {
			return err
		}
		if step%200 == 199 {
			fmt.Fprintf(os.Stderr, "%s  warm-up: %d of %d groups\n", time.Now().Format(time.TimeOnly), c.created, c.warmUpGroups)
		}
	}
	c.results.add("warm-up", "%.0f s", time.Since(began).Seconds())
	return nil
}

// addGrowth adds each measure's mean in each third of the samples. It returns an error for
// those that grew. A decline after the warm-up must not hide later growth.
func (t *table) addGrowth(samples [][]reading) (err error) {
	for i, r := range samples[0] {
		var thirds [3][]float64
		for k, sample := range samples {
			thirds[3*k/len(samples)] = append(thirds[3*k/len(samples)], sample[i].value)
		}
		first, middle, last := stat.Mean(thirds[0], nil), stat.Mean(thirds[1], nil), stat.Mean(thirds[2], nil)
		t.add(r.name+", mean of each third", "%.1f, %.1f, %.1f", first, middle, last)
		if lowest := min(first, middle); r.name != auditLog && last > lowest*(1+maxGrowth) {
			err = errors.Join(err, fmt.Errorf("%s grew from %.1f to %.1f", r.name, lowest, last))
		}
	}
	return err
}
