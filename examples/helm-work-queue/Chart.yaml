apiVersion: v2
name: work-queue
description: A Redis queue, a hook that fills it and a Job that works through it
version: 1.0.0
