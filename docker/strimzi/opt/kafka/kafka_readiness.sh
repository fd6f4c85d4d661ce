#!/bin/sh
exec /usr/bin/ottla strimzi ready
