.PHONY: demo-forecast forecaster-train forecaster-eval faultlab faultlab-train faultlab-record test-prediction test-prediction-short

demo-forecast: build ## Replay a month: a slow leak gets an alert, a standby and a move, and a nightly dump does not
	go run ./test/faultlab/month bin/month
	bin/forestall backtest --data bin/month --policy test/faultlab/month/orders.yaml --ready 70m --timeline --out bin/month/scores

faultlab: ## Compare Forestall with alert rules on generated weeks and on recordings; LAB=-h lists options
	go run ./test/faultlab/report $(LAB)

faultlab-train: ## Train the shipped scoring model on the fault lab's recordings
	go run ./test/faultlab/report -write scoring/consolidate/scorer.json

forecaster-train: need-DATA ## Train the shipped long-term forecaster on the data sets below the directories in DATA
	go run ./test/faultlab/forecaster -write scoring/outlook/model.json $(DATA)

forecaster-eval: need-DATA ## Backtest each real source in DATA with a forecaster that was trained without it
	go run ./test/faultlab/forecaster $(LAB) $(DATA)

faultlab-record: ## Record a fault lab session as root, for example RECORD='-out DIR -seed 7 -for 20m'
	@tools/apt-get.sh javac:default-jdk-headless node:nodejs /usr/bin/python3:python3 /usr/sbin/nginx:nginx-light redis-server:redis-server pg_ctlcluster:postgresql /usr/sbin/snmpd:snmpd ip:iproute2
	go build -o bin/faultlab-record ./test/faultlab/record
	bin/faultlab-record $(RECORD)

test-prediction: build ## Train, shadow and promote a model on a live cluster, and compare live scores with a backtest
	go test -tags=grpcnotrace,smoke -count=1 -v ./test/prediction

test-prediction-short: build ## Compare a live cluster's scores with a backtest of its recording
	go test -tags=grpcnotrace,smoke -count=1 -short ./test/prediction
