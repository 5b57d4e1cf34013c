# line 6: id: Shop!: use 1 to 63 characters from a-z, 0-9, '-' and '.', starting and ending with a letter or digit
# line 7: kind: pod: use one of vm, database, network, service
# home: name the environment in which the group normally runs
# process: driver process requires this section, with at least process.command or process.image
schema: forestall.group/v1
id: Shop!
kind: pod
driver: process
